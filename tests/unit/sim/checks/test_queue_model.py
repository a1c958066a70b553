"""Each invariant of the queue rejects a history that breaks it."""

from collections import Counter

import pytest

from zraft.sim.checks import queue_model as rules
from zraft.sim.checks.queue_model import CLAIMS, DEAD, EFFECT, ITEMS, ORDER, QUEUE, Failure, QueueModel
from zraft.sim.violation import Violation

A = b"0000000000000011-0000000a"
B = b"0000000000000012-0000000b"
C = b"0000000000000013-0000000c"
LATER_A = b"0000000000000017-0000000a"
A_ENDS = {ITEMS + A: None, CLAIMS + A: None}
A_MOVES = A_ENDS | {ITEMS + LATER_A + b"+001": b"1"}


def record(job_id, position, error=b"KeyError", layout=QUEUE):
    return {layout.record_key(job_id): b"%s 1 37 failure %s" % (position, error)}


@pytest.fixture
def model():
    """Job 1 is held with token 2, and job 2 is delayed."""
    model = QueueModel(Counter(), max_attempts=3)
    model.apply(1, {ITEMS + A: b"1", ITEMS + B: b"2", CLAIMS + B: b"delayed"})
    model.apply(2, {ITEMS + A: b"1", CLAIMS + A: b""})
    return model


@pytest.mark.parametrize(
    ("changes", "invariant"),
    [
        ({ORDER: b"3"}, rules.ATOMIC),
        ({ITEMS + C: b"3"}, rules.ATOMIC),
        ({ITEMS + C: b"1"}, rules.ADDED_ONCE),
        ({DEAD.items + A: b"1"}, rules.ADDED_ONCE),
        ({EFFECT: b"1"}, rules.ONE_WORKER),
        ({CLAIMS + B: b""}, rules.ONE_WORKER),
        ({ITEMS + B: None}, "every claim has its item"),
        (A_ENDS, rules.NOT_LOST),
        (A_MOVES, rules.ATTEMPT_KEPT),
        (A_ENDS | {ITEMS + LATER_A + b"+0": b"1"}, rules.ID_KEPT),
        (record(A, LATER_A), rules.ID_KEPT),
        (record(C, C), rules.RECORD_HAS_ITEM),
        (record(A, A, layout=DEAD), rules.RECORD_HAS_ITEM),
        (A_ENDS | {DEAD.items + A + b"+000": b"1"} | record(A, A, layout=DEAD), rules.EXHAUSTED),
    ],
)
def test_wrong_changes(model, changes, invariant):
    model.transactional.add(b"3")
    model.begin_cancel(B)
    model.withdrawn[2] = 0
    with pytest.raises(Violation, match=invariant):
        model.apply(3, changes)


def test_acknowledgment_of_an_interrupted_attempt(model):
    model.interrupted.add(2)
    with pytest.raises(Violation, match=rules.INTERRUPTED):
        model.apply(3, A_ENDS)


def test_retry_with_another_error(model):
    model.failed[2] = Failure(1, ("TimeoutError",), retry_at=7.3)
    with pytest.raises(Violation, match=rules.ERROR_KEPT):
        model.apply(3, A_MOVES | record(A, LATER_A))


def test_wrong_deliveries_of_a_retry(model):
    model.failed[2] = Failure(1, ("KeyError",), retry_at=7.3)
    model.apply(3, A_MOVES | record(A, LATER_A))
    model.check_delivery(b"1", A, token=4, now=7.3)
    with pytest.raises(Violation, match=rules.NOT_EARLY):
        model.check_delivery(b"1", A, token=4, now=7.29)
    with pytest.raises(Violation, match=rules.ID_KEPT):
        model.check_delivery(b"1", LATER_A, token=4, now=7.3)


def test_cancel_may_miss_a_job_only_if_a_worker_has_held_it(model):
    model.check_cancel(model.begin_cancel(A), False)
    with pytest.raises(Violation, match=rules.CANCEL_FINDS):
        model.check_cancel(model.begin_cancel(B), False)
    call = model.begin_cancel(B)
    model.apply(3, {CLAIMS + B: None})
    model.apply(4, {ITEMS + B: b"2", CLAIMS + B: b""})
    model.check_cancel(call, False)


def test_wrong_results(model):
    of_held = model.begin_cancel(A)
    of_delayed = model.begin_cancel(B)
    model.apply(3, {ITEMS + B: None, CLAIMS + B: None})
    model.check_cancel(of_delayed, True)
    for call, result in [(of_held, True), (of_delayed, True), (of_delayed, False)]:
        with pytest.raises(Violation, match=rules.CANCELED):
            model.check_cancel(call, result)
    with pytest.raises(Violation, match=rules.ADDED_ONCE):
        model.check_put(b"1", B)
    with pytest.raises(Violation, match=rules.ACKNOWLEDGED_BY_HOLDER):
        model.check_done(b"1", 2)
