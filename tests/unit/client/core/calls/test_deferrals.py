"""A write that the state machine defers is retried, and is still applied exactly once."""

import random

import pytest

from tests.sampling import repetitions
from tests.unit.client.scripted_cluster import BUSY, UNKNOWN, A, Script, ok
from zraft import txn
from zraft.client.core.leases.renewals import renew
from zraft.client.core.request_types import PLACEHOLDER, PLACEHOLDER_RESULT
from zraft.client.txn import transaction
from zraft.errors import InvalidRequest, OutcomeUnknown, Unavailable
from zraft.protocol.codec import (
    Op,
    Query,
    ResultCode,
    decode_result,
    encode_query,
    encode_result,
)
from zraft.protocol.levels import LEVEL_5, LEVEL_6
from zraft.statemachine.machine import StateMachine

CACHE_FULL = encode_result(ResultCode.TOO_MANY_UNANSWERED)
"""A deferral at feature level 5."""
SESSION_UNKNOWN = encode_result(ResultCode.SESSION_UNKNOWN)
VOID = encode_result(*PLACEHOLDER_RESULT)
LARGE_BYTES = 1_003_117  # four of them fit in one log entry's results, and in a session's cache


def describe(attempt):
    """Return the number and acknowledgment of a SET or a placeholder, and the value or "placeholder"."""
    _, number, acknowledged, op, arguments = attempt.command
    is_placeholder = (op, arguments) == (PLACEHOLDER.op, PLACEHOLDER.arguments)
    return number, acknowledged, "placeholder" if is_placeholder else arguments[1]


def sent(script, after=0.0):
    return [describe(attempt) for attempt in script.sent(after)]


def retry_without_response(script):
    """Make the client presume that its only pending attempt is lost, and return the retry."""
    script.frontend_id[A] += 10
    script.sign_of_life(A)
    (attempt,) = script.sent()
    return attempt


# ---- at feature level 5 --------------------------------------------------------------------------------------------


def test_a_rejected_write_acknowledges_the_later_results_under_a_new_number(script):
    outcome, _ = script.set(b"a"), script.set(b"b")
    first, second = script.sent()
    script.response(first, body=CACHE_FULL)
    script.response(second, body=ok(7))
    (again,) = script.sent()
    assert describe(again) == (4, 3, b"a")
    script.response(again, body=ok(8))
    assert (outcome.times, outcome.value) == (1, 8)


def test_rejected_writes_go_first_and_in_order_once_all_numbers_are_settled(script):
    for value in (b"a", b"b", b"c"):
        script.set(value)
    first, second, third = script.sent()
    script.response(first, body=CACHE_FULL)
    script.set(b"d")
    script.response(second, body=CACHE_FULL)
    assert sent(script) == []
    script.response(third, body=ok(7))
    assert sent(script) == [(5, 4, b"a"), (6, 4, b"b"), (7, 4, b"d")]


def test_reads_and_renewals_do_not_wait_with_a_rejected_write(script):
    script.set(b"a"), script.set(b"b")
    first, second = script.sent()
    script.response(first, body=CACHE_FULL)
    script.get(), script.submit(renew(31))
    renewal, _read = script.sent()
    assert renewal.command[3] == Op.RENEW
    script.response(second, body=ok(7))
    assert sent(script) == [(5, 3, b"a")], "nor does the write wait for later renewals"


@pytest.mark.parametrize("ends_by", ["timeout", "cancel"])
def test_a_rejected_write_that_ends_while_it_waits_is_not_sent_again(script, ends_by):
    outcome, _ = script.set(b"a", timeout=0.03), script.set(b"b")
    first, second = script.sent()
    script.response(first, body=CACHE_FULL)
    if ends_by == "cancel":
        script.core.cancel(outcome.call)
    assert sent(script, after=0.05) == []
    assert type(outcome.error) is (Unavailable if ends_by == "timeout" else type(None))
    script.response(second, body=ok(7))
    script.set(b"c")
    assert sent(script) == [(4, 3, b"c")]


def test_a_rejected_write_moves_to_a_new_session(script):
    script.set(b"a"), script.set(b"b")
    first, second = script.sent()
    script.response(first, body=CACHE_FULL)
    script.response(second, body=SESSION_UNKNOWN)
    assert [describe(each) for each in script.open_session(script.sent())] == [(1, 0, b"a"), (2, 0, b"b")]


def lose_and_reject(script):
    """Return a write, its first attempt, which is still in transit, and the placeholder that follows a rejection."""
    outcome = script.set(b"a")
    (lost,) = script.sent()
    script.response(retry_without_response(script), body=CACHE_FULL)
    (placeholder,) = script.sent()
    assert describe(placeholder) == (2, 1, "placeholder")
    return outcome, lost, placeholder


def test_a_write_with_an_unresolved_attempt_is_renumbered_after_its_placeholder(script):
    outcome, lost, placeholder = lose_and_reject(script)
    script.response(placeholder, body=VOID)
    (again,) = script.sent()
    assert describe(again) == (3, 2, b"a")
    script.response(lost, body=VOID)
    assert (outcome.times, sent(script)) == (0, [])
    script.response(again, body=ok(8))
    assert (outcome.times, outcome.value) == (1, 8)


def test_a_placeholder_returns_the_result_of_the_attempt_that_came_first(script):
    outcome, _, placeholder = lose_and_reject(script)
    script.response(placeholder, body=ok(7))
    assert (outcome.value, sent(script)) == (7, [])


def test_a_placeholder_returns_the_rejection_of_the_attempt_that_came_first(script):
    outcome, _, placeholder = lose_and_reject(script)
    script.response(placeholder, body=encode_result(ResultCode.BAD_COMMAND, "too large"))
    assert (type(outcome.error), sent(script)) == (InvalidRequest, [])


@pytest.mark.parametrize("status", [BUSY, UNKNOWN])
def test_a_placeholder_is_retried(script, status):
    _, _, placeholder = lose_and_reject(script)
    script.response(placeholder, status)
    assert sent(script, after=0.1) == [(2, 1, "placeholder")]


def test_a_late_response_with_the_result_of_a_queued_placeholder_queues_the_write_once(script):
    _, lost, placeholder = lose_and_reject(script)
    script.response(placeholder, UNKNOWN)
    script.response(lost, body=VOID)
    script.response(script.next_attempt(), body=VOID)
    assert sent(script) == [(3, 2, b"a")]


def test_a_session_that_expires_before_the_placeholder_leaves_the_outcome_unknown(script):
    outcome, _, placeholder = lose_and_reject(script)
    script.response(placeholder, body=SESSION_UNKNOWN)
    assert (type(outcome.error), sent(script)) == (OutcomeUnknown, [])


def test_a_late_response_from_a_former_session_is_ignored(script):
    outcome, lost, placeholder = lose_and_reject(script)
    repeated = retry_without_response(script)
    script.response(placeholder, body=VOID)
    script.response(repeated, body=SESSION_UNKNOWN)
    (again,) = script.open_session(script.sent())
    script.response(lost, body=VOID)
    script.response(again, body=ok(8))
    assert (outcome.error, outcome.value) == (None, 8)


# ---- with the real state machine -----------------------------------------------------------------------------------


class Store(Script):
    """A client of a state machine that has a large value."""

    def __init__(self, level, is_ordered=True):
        super().__init__(A, is_ordered=is_ordered)
        self.machine = StateMachine()
        self.machine.skip(1, 0, level)
        self.submit(transaction(txn.txn(then=[txn.put("large", bytes(LARGE_BYTES))])))
        self.serve()

    def apply(self, body):
        return self.machine.apply(self.machine.last_applied + 1, 0, body)

    def serve(self):
        """Apply what the client sends until it has nothing left. Return the number of round trips."""
        for round_trips in range(100):
            attempts = self.sent(after=0.06)
            if not attempts:
                return round_trips
            for attempt in attempts:
                self.response(attempt, body=self.apply(attempt.body))
        raise AssertionError("the client makes no progress")

    def fetch(self, name, reads=1, padding=0):
        """Submit a transaction that returns the large value. The version of the key `name` counts its applications."""
        operations = [txn.put(name, bytes(padding)), *[txn.get("large")] * reads]
        return self.submit(transaction(txn.txn(then=operations)), timeout=1_000)

    def applications(self, name):
        """Return the version of a key, and the revision at which it was created."""
        entry = decode_result(self.machine.query(encode_query(Query.GET, name.encode())))[1]
        return (entry[4], entry[2]) if entry else (0, 0)


@pytest.mark.parametrize("level", [LEVEL_5, LEVEL_6])
@pytest.mark.parametrize("is_ordered", [True, False])
def test_a_quorum_serves__a_batch_over_its_budget_completes_although_later_results_fill_the_cache(level, is_ordered):
    store = Store(level, is_ordered)
    outcomes = [store.fetch(f"batched{reads}", reads) for reads in (2, 3)]
    outcomes += [store.fetch(f"alone{reads}", reads, padding=140_003) for reads in (2, 3)]
    assert store.serve() <= 3
    assert [(outcome.times, outcome.error) for outcome in outcomes] == [(1, None)] * 4


def test_a_client_without_an_order_leaves_the_session_that_it_opened_at_level_5():
    store = Store(LEVEL_5, is_ordered=False)
    before = store.core._outbox.session
    store.machine.skip(store.machine.last_applied + 1, 0, LEVEL_6)
    outcomes = [store.fetch(f"k{number}", reads=3) for number in range(2)]
    store.serve()
    outcomes.append(store.set())
    store.serve()
    assert [(outcome.times, outcome.error) for outcome in outcomes] == [(1, None)] * 3
    assert before.is_ordered and not store.core._outbox.session.is_ordered


def is_deferred(attempt, result):
    results = decode_result(result)[1] if attempt.command[3] == Op.BATCH else [result]
    return decode_result(results[-1])[0] == ResultCode.TOO_MANY_UNANSWERED


def run_with_late_attempts(seed, level, is_ordered):
    """Lose, repeat and reorder attempts, and cancel calls. Return how many responses had a deferral."""
    rng = random.Random(seed)
    store = Store(level, is_ordered)
    outcomes, canceled, in_transit, deferrals = {}, set(), [], 0
    while len(outcomes) < 37 or not all(outcome.call.done for outcome in outcomes.values()):
        assert store.now < 400, "the client makes no progress"
        for _ in range(min(rng.choice([0, 1, 3]), 37 - len(outcomes))):
            name = f"k{len(outcomes)}"
            outcomes[name] = store.fetch(name, reads=rng.choice([0, 0, 1, 3]))
        if outcomes and rng.random() < 0.05 and not outcomes[name := rng.choice(list(outcomes))].times:
            store.core.cancel(outcomes[name].call)
            canceled.add(name)
        in_transit += store.sent(after=0.01)
        store.sign_of_life(A)
        if not in_transit:
            continue
        attempt = in_transit.pop(rng.randrange(len(in_transit)) if rng.random() < 0.3 else 0)
        fate = rng.choices(["served", "overtaken", "response lost", "rejected"], [12, 2, 1, 1])[0]
        if fate == "rejected":
            store.response(attempt, BUSY)
        elif fate == "overtaken":  # the client gives this attempt up, but it stays in transit
            store.response(attempt, UNKNOWN)
            in_transit.append(attempt._replace(id=2**40))
        else:
            result = store.apply(attempt.body)
            store.response(attempt, *((0, result) if fate == "served" else (UNKNOWN, b"")))
            deferrals += is_deferred(attempt, result)
    for attempt in in_transit:
        store.apply(attempt.body)
    for name, outcome in outcomes.items():
        applications, _ = store.applications(name)
        assert applications <= 1 if name in canceled else (outcome.error, applications) == (None, 1)
    revisions = [revision for _, revision in map(store.applications, outcomes) if revision]
    assert revisions == sorted(revisions) or not (is_ordered and level >= LEVEL_6)
    return deferrals


@pytest.mark.slow
@pytest.mark.parametrize(("level", "is_ordered"), [(LEVEL_6, True), (LEVEL_6, False), (LEVEL_5, True)])
@pytest.mark.parametrize("seeds", [range(3), *repetitions([range(3, 100)])], ids=str)
def test_each_write_is_applied_once_and_in_order_however_attempts_are_delayed_or_lost(seeds, level, is_ordered):
    assert sum(run_with_late_attempts(seed, level, is_ordered) for seed in seeds) > 0
