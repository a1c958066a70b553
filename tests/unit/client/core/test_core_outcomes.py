"""Which error a failed call raises, and deduplication of retries (exactly-once)."""

import pytest

from tests.unit.client.scripted_cluster import BUSY, NOT_LEADER, UNKNOWN, A, B, C, Script, ok
from zraft.client import requests
from zraft.errors import InvalidRequest, OutcomeUnknown, Unavailable
from zraft.protocol.codec import Op, ResultCode, encode_result
from zraft.protocol.wire.clients import ResponseStatus

SESSION_UNKNOWN = encode_result(ResultCode.SESSION_UNKNOWN)


def expire(script):
    """Let all deadlines pass while keeping every link alive."""
    for _ in range(20):
        script.sent(after=0.3)
        for endpoint in (A, B, C):
            script.sign_of_life(endpoint)


# ---- deadlines -----------------------------------------------------------------------------------------------------


def test_a_write_whose_session_never_opened_is_unavailable():
    script = Script()
    outcome = script.set(timeout=1.0)
    assert script.sent()[0].command[3] == Op.OPEN_SESSION
    expire(script)
    assert isinstance(outcome.error, Unavailable)


def test_a_write_refused_by_every_node_is_unavailable(script):
    outcome = script.set(timeout=1.0)
    refusals = 0
    for _ in range(300):
        for attempt in script.sent(after=0.01):
            refusals += 1
            script.response(attempt, (NOT_LEADER, BUSY)[refusals % 2])
    assert refusals > 10
    assert isinstance(outcome.error, Unavailable)
    assert "last error: " in str(outcome.error)


def test_a_timeout_at_a_live_leader_does_not_blame_another_node(script):
    script.sign_of_life(C)
    script.down = {C}
    script.submit(requests.status(), timeout=0.1, endpoint=C)
    outcome = script.set(timeout=1.0)
    for _ in range(12):
        script.sent(after=0.1)
        script.sign_of_life(A)
    assert str(outcome.error).startswith("set: timed out; it may have been applied")


def test_a_write_without_an_answer_has_an_unknown_outcome(script):
    outcome = script.set(timeout=0.5)
    script.sent()
    expire(script)
    assert isinstance(outcome.error, OutcomeUnknown)
    assert "may have been applied" in str(outcome.error)


def test_one_attempt_in_doubt_makes_the_outcome_unknown(script):
    outcome = script.set(timeout=2.0)
    (first,) = script.sent()
    script.response(first, UNKNOWN)
    for _ in range(300):
        for attempt in script.sent(after=0.01):
            assert attempt.body == first.body
            script.response(attempt, NOT_LEADER)
    assert isinstance(outcome.error, OutcomeUnknown)


def test_a_late_rejection_resolves_the_doubt(script):
    outcome = script.set(timeout=2.0)
    (first,) = script.sent()
    (second,) = script.sent(after=1.45)  # A was silent
    assert second.endpoint == B
    script.response(second, NOT_LEADER)
    script.response(first, NOT_LEADER)  # so A's attempt was not appended either
    script.down = {A, B, C}
    script.sent(after=1.0)
    assert isinstance(outcome.error, Unavailable)


def test_a_failed_send_leaves_no_doubt(script):
    script.down = {A, B, C}
    outcome = script.set(timeout=1.0)
    script.sent(after=1.1)
    assert isinstance(outcome.error, Unavailable)


def test_an_attempt_sent_before_a_frontend_restart_stays_in_doubt(script):
    outcome = script.set(timeout=1.0)
    script.sent()
    script.frontend_id[A] += 1
    script.sign_of_life(A)
    (again,) = script.sent()
    script.response(again, NOT_LEADER)
    script.down = {A, B, C}
    script.sent(after=1.1)
    assert isinstance(outcome.error, OutcomeUnknown)


def test_a_read_is_never_in_doubt():
    script = Script()
    outcome = script.get(timeout=0.5)
    (attempt,) = script.sent()
    script.response(attempt, UNKNOWN)
    script.sent(after=0.6)
    assert isinstance(outcome.error, Unavailable)
    assert "applied" not in str(outcome.error)


def test_each_deadline_is_enforced_within_ten_milliseconds(script):
    script.down = {A, B, C}
    outcomes = [script.set(timeout=0.1 * step) for step in range(1, 6)]
    for step in range(1, 6):
        script.sent(after=0.089)
        assert [outcome.times for outcome in outcomes] == [1] * (step - 1) + [0] * (6 - step)
        script.sent(after=0.011)
    script.sent(after=0.011)
    assert [outcome.times for outcome in outcomes] == [1] * 5


def test_an_expired_call_is_not_sent_later(script):
    script.down = {A, B, C}
    script.set(timeout=0.1)
    script.sent(after=0.2)
    script.down = set()
    kept = script.set()
    (attempt,) = script.sent(after=0.2)
    script.response(attempt, body=ok(5))
    assert kept.value == 5


def test_no_timer_remains_after_all_calls_have_expired():
    script = Script()
    script.down = {A, B, C}
    script.get(timeout=0.1)
    script.submit(requests.status(), timeout=0.1, endpoint=B)
    script.sent(after=1.5)
    assert script.core.next_wakeup(script.now) is None


# ---- exactly once ---------------------------------------------------------------------------------------------------


def test_every_attempt_of_a_write_has_the_same_bytes(script):
    outcome = script.set(timeout=30.0)
    other = script.set()
    first, second = script.sent()
    script.response(second, body=ok(3))  # the low-water mark could move now, were it not for the first
    bodies = [first.body]
    answers = iter([UNKNOWN, NOT_LEADER, BUSY, UNKNOWN, None, ok(2)])
    attempt = first
    for answer in answers:
        if isinstance(answer, bytes):
            script.response(attempt, body=answer)
        elif answer is not None:
            script.response(attempt, answer)
        if not outcome.times:
            attempt = (
                script.next_attempt() if answer is not None else script.elect(B if attempt.endpoint == A else A)[0]
            )
            bodies.append(attempt.body)
    assert outcome.value == 2 and other.value == 3
    assert len(bodies) == 6 and set(bodies) == {first.body}


# ---- the session ended ----------------------------------------------------------------------------------------------


def test_an_expired_session_is_replaced_if_no_attempt_is_in_doubt(script):
    outcomes = [script.set(value) for value in (b"1", b"2")]
    attempts = script.sent()
    script.response(attempts[0], NOT_LEADER, B.encode())
    (moved,) = script.sent()
    script.response(moved, body=SESSION_UNKNOWN)
    assert script.open_session(script.sent()) == []
    script.response(attempts[1], body=SESSION_UNKNOWN)
    one, two = script.sent()
    assert one.command == (1001, 1, 0, Op.SET, (b"k", b"1"))
    assert two.command == (1001, 2, 0, Op.SET, (b"k", b"2"))
    script.reply_all([(one, 0, ok(8)), (two, 0, ok(9))])
    assert [outcome.value for outcome in outcomes] == [8, 9]


def test_a_whole_window_of_an_expired_session_opens_one_new_session(script):
    for _ in range(10):
        script.set()
    attempts = script.sent()
    script.reply_all([(attempt, 0, SESSION_UNKNOWN) for attempt in attempts])
    again = script.open_session(script.sent())
    assert [attempt.command[:3] for attempt in again] == [(1001, number, 0) for number in range(1, 11)]


@pytest.mark.parametrize("doubt", ["unknown", "silent", "new frontend_id"])
def test_an_expired_session_with_an_attempt_in_doubt_is_an_unknown_outcome(script, doubt):
    outcome = script.set()
    (first,) = script.sent()
    if doubt == "unknown":
        script.response(first, UNKNOWN)
    elif doubt == "new frontend_id":
        script.frontend_id[A] += 1
        script.sign_of_life(A)
    second = script.elect(B)[0] if doubt == "silent" else script.next_attempt()
    assert second.body == first.body
    script.response(second, body=SESSION_UNKNOWN)
    assert isinstance(outcome.error, OutcomeUnknown)
    script.set()
    (opening,) = script.sent()
    assert opening.command[3] == Op.OPEN_SESSION


def test_a_late_session_error_defers_to_the_attempt_in_flight(script):
    outcome = script.set(b"x")
    (first,) = script.sent()
    (second,) = script.elect(B)
    script.response(first, body=SESSION_UNKNOWN)
    assert outcome.times == 0
    script.response(second, body=SESSION_UNKNOWN)
    (third,) = script.open_session(script.sent())
    assert third.command == (1001, 1, 0, Op.SET, (b"k", b"x"))


def test_a_session_that_is_refused_fails_the_writes_that_wait_for_it():
    script = Script()
    outcomes = [script.set(), script.set()]
    read = script.get()
    opening, _ = script.sent()
    script.response(opening, ResponseStatus.INVALID, b"no")
    assert [type(outcome.error) for outcome in outcomes] == [InvalidRequest, InvalidRequest]
    assert read.times == 0


@pytest.mark.parametrize("status", [NOT_LEADER, BUSY, UNKNOWN])
def test_opening_a_session_is_repeated_like_any_request(status):
    script = Script()
    script.set()
    (opening,) = script.sent()
    script.response(opening, status, B.encode() if status == NOT_LEADER else b"")
    again = script.next_attempt(within=0.06)
    assert (again.endpoint, again.body) == (B if status == NOT_LEADER else A, opening.body)
    script.response(again, body=ok(1000))
    assert script.sent()[0].command[:2] == (1000, 1)


def test_opening_a_session_is_retried_while_writes_wait():
    script = Script()
    outcome = script.set(timeout=20.0)
    for _ in range(40):
        script.sent(after=0.3)
        for endpoint in (A, B, C):
            script.sign_of_life(endpoint)
    assert outcome.times == 0
    start = script.now
    while not (attempts := script.sent(after=0.3)):
        assert script.now < start + 8.0
        for endpoint in (A, B, C):
            script.sign_of_life(endpoint)
    (opening,) = attempts
    assert opening.command[3] == Op.OPEN_SESSION
    script.response(opening, body=ok(4242))
    (attempt,) = script.sent()
    assert attempt.command[:2] == (4242, 1)


# ---- unexpected responses -------------------------------------------------------------------------------------------


def test_a_discarded_result_is_an_unknown_outcome(script):
    outcome = script.set()
    (attempt,) = script.sent()
    script.response(attempt, body=encode_result(ResultCode.ALREADY_ANSWERED))
    assert isinstance(outcome.error, OutcomeUnknown)


@pytest.mark.parametrize("body", [b"", b"garbage", b"\x90", encode_result(ResultCode.OK), encode_result(77)])
def test_a_malformed_result_fails_only_its_own_call(script, body):
    write, read, other = script.set(), script.get(), script.set()
    attempts = sorted(script.sent(), key=lambda attempt: (attempt.kind, attempt.id))
    script.reply_all([(attempts[0], 0, body), (attempts[2], 0, body), (attempts[1], 0, ok(3))])
    assert isinstance(write.error, OutcomeUnknown)
    assert isinstance(read.error, Unavailable)
    assert other.value == 3


def test_an_unknown_status_code_is_an_unknown_outcome(script):
    outcome = script.set()
    script.response(script.sent()[0], 99)
    assert isinstance(outcome.error, OutcomeUnknown)


# ---- requests about the cluster -------------------------------------------------------------------------------------


def test_a_transfer_follows_the_leader():
    script = Script()
    outcome = script.submit(requests.transfer_leadership("n2"))
    (attempt,) = script.sent()
    assert attempt.body == b"n2"
    script.response(attempt, NOT_LEADER, C.encode())
    (attempt,) = script.sent()
    assert attempt.endpoint == C
    script.response(attempt)
    assert outcome.times == 1 and outcome.error is None


def test_a_transfer_in_doubt_is_not_repeated(script):
    told = script.submit(requests.transfer_leadership(None))
    script.response(script.sent()[0], UNKNOWN)
    assert isinstance(told.error, OutcomeUnknown)
    orphan = script.submit(requests.transfer_leadership(None))
    script.sent()
    script.frontend_id[A] += 1
    script.sign_of_life(A)
    assert isinstance(orphan.error, OutcomeUnknown)
    silent = script.submit(requests.transfer_leadership(None), timeout=2.0)
    assert len(script.sent()) == 1
    assert script.sent(after=2.1) == []
    assert isinstance(silent.error, OutcomeUnknown)


@pytest.mark.parametrize("restarts_again", [False, True])
def test_a_transfer_on_an_idle_link_survives_an_earlier_restart(script, restarts_again):
    script.sent(after=1.0)
    script.frontend_id[A] += 1
    transfer = script.submit(requests.transfer_leadership(None))
    (attempt,) = script.sent()
    script.sign_of_life(A)
    assert transfer.times == 0 and script.sent() == []
    if restarts_again:
        script.frontend_id[A] += 1
        script.sign_of_life(A)
        assert isinstance(transfer.error, OutcomeUnknown)
    else:
        script.response(attempt)
        assert (transfer.times, transfer.error) == (1, None)


def test_a_fault_goes_to_its_node_and_a_refusal_is_final():
    script = Script()
    busy = script.submit(requests.inject_fault({"op": "kill-actor"}), endpoint=B)
    refused = script.submit(requests.inject_fault({"op": "kill-actor"}), endpoint=B)
    first, second = script.sent()
    assert first.endpoint == second.endpoint == B
    script.response(first, BUSY)
    script.response(second, ResponseStatus.REFUSED, b"chaos is off")
    assert isinstance(busy.error, Unavailable)
    assert isinstance(refused.error, InvalidRequest) and "chaos is off" in str(refused.error)
    assert script.sent(after=1.0) == []
