"""Each invariant of the queue rejects a history that breaks it."""

from collections import Counter

import pytest

from zraft.sim.checks import queue_model as rules
from zraft.sim.checks.queue_model import CLAIMS, EFFECT, ITEMS, ORDER, QueueModel
from zraft.sim.violation import Violation


@pytest.fixture
def model():
    """Job 1 is held with token 2, and job 2 is delayed."""
    model = QueueModel(Counter())
    model.apply(1, {ITEMS + b"a": b"1", ITEMS + b"b": b"2", CLAIMS + b"b": b"delayed"})
    model.apply(2, {ITEMS + b"a": b"1", CLAIMS + b"a": b""})
    return model


@pytest.mark.parametrize(
    ("changes", "invariant"),
    [
        ({ORDER: b"3"}, rules.ATOMIC),
        ({ITEMS + b"c": b"3"}, rules.ATOMIC),
        ({ITEMS + b"c": b"1"}, rules.ADDED_ONCE),
        ({EFFECT: b"1"}, rules.ONE_WORKER),
        ({CLAIMS + b"b": b""}, rules.ONE_WORKER),
        ({ITEMS + b"b": None}, "every claim has its item"),
        ({ITEMS + b"a": None, CLAIMS + b"a": None}, rules.NOT_LOST),
        ({ITEMS + b"a": None, CLAIMS + b"a": None, ITEMS + b"c+1": b"1"}, rules.ATTEMPT_KEPT),
    ],
)
def test_wrong_changes(model, changes, invariant):
    model.transactional.add(b"3")
    model.canceling[b"b"] += 1
    model.withdrawn[2] = 0
    with pytest.raises(Violation, match=invariant):
        model.apply(3, changes)


def test_wrong_results(model):
    model.canceling[b"b"] += 1
    model.apply(3, {ITEMS + b"b": None, CLAIMS + b"b": None})
    model.check_cancel(b"2", b"b", True)
    for job, job_id, result in [(b"1", b"a", True), (b"2", b"b", True), (b"2", b"b", False)]:
        with pytest.raises(Violation, match=rules.CANCELED):
            model.check_cancel(job, job_id, result)
    with pytest.raises(Violation, match=rules.ADDED_ONCE):
        model.check_put(b"1", b"b")
    with pytest.raises(Violation, match=rules.ACKNOWLEDGED_BY_HOLDER):
        model.check_done(b"1", b"a", 2)
