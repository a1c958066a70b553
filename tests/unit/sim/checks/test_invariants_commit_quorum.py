"""Which quorum a commit needs if the leader appends a configuration in the same batch."""

from collections import Counter
from types import SimpleNamespace

import pytest

from zraft.messages import Entry, EntryKind
from zraft.raft import Address, Membership, RaftRole, SavedSnapshot
from zraft.sim.checks.invariants import CheckedState, Invariants
from zraft.sim.violation import Violation
from zraft.storage.log.format import Batch

NOOP = Entry(1, 0, EntryKind.NOOP, b"")


def voters(*names):
    return Membership(0, {name: Address(f"client {name}", f"peer {name}") for name in names})


FOUR, THREE = voters("n1", "n2", "n3", "n4"), voters("n1", "n2", "n3")


def commit_and_shrink(holders, previous_index):
    """n1 has committed entry 1. Now it commits entry 2, and appends THREE as entry 3."""
    invariants = Invariants(FOUR, Counter())
    for name in FOUR.voters:
        invariants.add(name)
        if name in holders:
            invariants.disk_models[name].begin(0, [Batch(1, 2, 1, b"")])
            invariants.disk_models[name].complete(100)
    invariants.committed.append(NOOP)
    invariants._entries[2, 1] = (NOOP,)
    invariants.reference = SimpleNamespace(take=lambda index, entry, rejected: None)
    log = SimpleNamespace(term=lambda index: 1)
    raft = SimpleNamespace(
        role=RaftRole.LEADER, current_term=1, commit_index=2, log=log, snapshot=SavedSnapshot(), leader=None
    )
    seen = CheckedState(raft)
    seen.terms, seen.commit_index, seen.config = [1, 1, 1], 1, (3, THREE)
    invariants._state_machine_safety("n1", raft, seen, (previous_index, FOUR), 200)
    return len(invariants.committed)


def test_a_smaller_quorum_may_commit_the_backlog():
    assert commit_and_shrink({"n1", "n2"}, previous_index=1) == 2


def test_the_previous_quorum_may_have_committed_first():
    assert commit_and_shrink({"n1", "n2", "n4"}, previous_index=2) == 2


@pytest.mark.parametrize(
    ("holders", "previous_index"),
    [({"n1", "n4"}, 1), ({"n1", "n2"}, 2)],
    ids=["neither quorum", "the previous configuration needs its own quorum"],
)
def test_any_other_commit_is_a_violation(holders, previous_index):
    with pytest.raises(Violation, match="committed is on a quorum"):
        commit_and_shrink(holders, previous_index)
