"""The invariant that a restarted consensus actor knows everything on its node's disk."""

from collections import Counter
from types import SimpleNamespace

import pytest

from zraft.messages import Entry, EntryKind
from zraft.raft import Address, Membership, SavedSnapshot
from zraft.raft.log import RaftLog
from zraft.sim.checks.invariants import Invariants
from zraft.sim.violation import Violation
from zraft.storage.log.format import Batch, HardState


def entries(*terms):
    return [Entry(term, 0, EntryKind.COMMAND, b"") for term in terms]


def recover(on_disk, *known):
    """Check a restarted consensus actor, given the entry terms on disk and in its log."""
    log = RaftLog(list(enumerate(known, 1)), len(known), entries(*known))
    check(on_disk, log)
    return log


def check(on_disk, log):
    invariants = Invariants(Membership(0, {"n1": Address("c", "p")}), Counter())
    invariants.add("n1")
    disk_model = invariants.disk_models["n1"]
    disk_model.begin(0, [HardState(9, None), *(Batch(index, 1, term, b"") for index, term in enumerate(on_disk, 1))])
    disk_model.complete(100)
    raft = SimpleNamespace(current_term=9, voted_for=None, log=log, snapshot=SavedSnapshot())
    invariants._check_recovered_state("n1", raft, 200)


def test_recovered_log_must_match_the_disk():
    recover((1, 1, 2), 1, 1, 2)
    recover(())
    for known in (), (1, 1), (1, 1, 1), (1, 1, 2, 2):
        with pytest.raises(Violation, match="recovered state matches the disk"):
            recover((1, 1, 2), *known)


def test_a_leader_may_overwrite_entries_in_the_first_batch():
    """One batch contains both Recovered and an AppendEntries that conflicts with the end of the log."""
    on_disk = 1, 1, 2, 2
    log = recover(on_disk, *on_disk)
    log.truncate(3)
    with pytest.raises(Violation):
        check(on_disk, log)  # the missing entries are not replaced
    log.append(entries(3))
    check(on_disk, log)
    log.append(entries(3, 3, 3))
    check(on_disk, log)
