"""The disk model: which writes are durable or in doubt, and which states recovery may find."""

from collections import Counter
from contextlib import nullcontext

import pytest

from zraft.raft import Membership
from zraft.sim.checks.durable import DiskModel
from zraft.sim.checks.invariants import Invariants
from zraft.sim.violation import Violation
from zraft.storage.log.format import Batch, HardState

VOTE = HardState(1, "n1")
NEXT_VOTE = HardState(2, "n2")


def disk_model():
    model = DiskModel([])
    model.begin(0, [VOTE, Batch(1, 2, 1, b"")])
    model.complete(100)
    return model


def test_append_is_durable_when_it_returns():
    model = disk_model()
    model.settle(99)
    assert model.terms == []
    model.settle(100)
    assert (model.terms, model.hard_state) == ([1, 1], VOTE)


def test_recovery_may_find_a_prefix_of_an_interrupted_append():
    model = disk_model()
    model.crash(99)
    for found in ([], HardState(0, None)), ([], VOTE), ([1, 1], VOTE):
        assert found in model.possible()
    assert not model.on_found([1], VOTE, 200, 300)
    assert not model.on_found([1, 1], HardState(0, None), 200, 300)
    assert model.on_found([], VOTE, 200, 300)


def test_recovery_must_find_a_completed_append():
    model = disk_model()
    model.crash(100)
    assert not model.on_found([], VOTE, 200, 300)
    assert model.on_found([1, 1], VOTE, 200, 300)


def test_recovered_state_is_durable_only_after_its_sync():
    model = disk_model()
    model.crash(50)
    assert model.on_found([1, 1], VOTE, 200, 300)
    model.crash(250)  # before recovery has synced it
    assert model.on_found([], HardState(0, None), 400, 500)
    model.settle(500)
    assert model.terms == []


def test_a_failed_append_is_in_doubt_until_the_next_succeeds():
    model = disk_model()
    model.begin(200, [Batch(3, 1, 1, b"")])  # the disk was full
    assert ([1, 1, 1], VOTE) in model.possible()
    model.begin(300, [Batch(2, 1, 2, b"")])
    model.complete(400)
    model.settle(400)
    assert model.possible() == [([1, 2], VOTE)]


@pytest.mark.parametrize(("found", "is_possible"), [(VOTE, True), (NEXT_VOTE, True), (HardState(2, "n3"), False)])
def test_a_damaged_log_without_usable_entries_may_have_a_vote_that_was_in_doubt(found, is_possible):
    invariants = Invariants(Membership(0, {}), Counter())
    invariants.disk_models["n1"] = model = disk_model()
    model.begin(200, [NEXT_VOTE])
    model.crash(250)
    model.is_damaged = True
    with nullcontext() if is_possible else pytest.raises(Violation, match="durable data is recovered"):
        invariants.on_found("n1", [], found, 400, 300)
