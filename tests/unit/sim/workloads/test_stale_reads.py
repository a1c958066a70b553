"""Simulated clients make stale reads, which must return a committed state."""

import time

import pytest

from zraft.actors.applier.reads import Reads
from zraft.client.values import Entries, KeyValue
from zraft.sim.checks.reference import KeyChange, Reference
from zraft.sim.profiles import PROFILES
from zraft.sim.runner import SimPlan, run
from zraft.sim.violation import Violation
from zraft.sim.workloads.stale_reads import INVARIANT, check


def check_read(revision, values):
    """Revision 1 writes a and b. Revision 2 changes a and deletes b."""
    reference = Reference()
    reference.revision_at += [1, 2]
    changes = [(1, b"a", b"1", None), (1, b"b", b"1", None), (2, b"a", b"2", b"1"), (2, b"b", None, b"1")]
    reference.changes += map(KeyChange._make, changes)
    entries = [KeyValue(key, value, 1, 1, 1, 0) for key, value in values.items()]
    check(reference, "c1", b"", Entries(entries, len(entries), False, revision))


@pytest.mark.parametrize(
    ("revision", "values"),
    [(2, {b"a": b"3"}), (2, {b"a": b"2", b"b": b"1"}), (1, {b"a": b"1"}), (1, {b"a": b"2"}), (3, {b"a": b"2"})],
    ids=["never written", "half a transaction", "missing key", "other revision", "uncommitted revision"],
)
def test_only_the_state_at_a_committed_revision_is_accepted(revision, values):
    for committed in enumerate([{}, {b"a": b"1", b"b": b"1"}, {b"a": b"2"}]):
        check_read(*committed)
    with pytest.raises(Violation, match=f"revision {revision}"):
        check_read(revision, values)


@pytest.fixture
def runs(monkeypatch):
    """Runs in which isolated nodes fall behind, and then install a snapshot."""
    options = PROFILES["installs"]._replace(
        faults=("isolate",), fault_interval_ms=1_500, faults_ms=5_000, stale_reads=1.0, accounts=4
    )
    monkeypatch.setattr(SimPlan, "options", lambda plan: options)
    return (run(SimPlan(seed), time.monotonic) for seed in range(30))


@pytest.mark.slow
def test_some_reads_reach_a_lagging_node(runs):
    result = next(each for each in runs if each.invariant or each.counts["outdated-reads"])
    assert not result.invariant, result.explanation


@pytest.mark.slow
def test_a_read_from_a_state_that_a_snapshot_has_replaced_is_detected(monkeypatch, runs):
    attempt, first_states = Reads._attempt, {}

    def attempt_on_first_state(self, machine, read):
        is_stale = read.read_index == 1
        attempt(self, first_states.setdefault(self, machine) if is_stale else machine, read)

    monkeypatch.setattr(Reads, "_attempt", attempt_on_first_state)
    assert any(result.invariant == INVARIANT for result in runs)
