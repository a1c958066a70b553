"""Sessions, sequence numbers, batching and flow control against a healthy cluster."""

import pytest

from tests.unit.client.scripted_cluster import A, Script, ok
from tests.wording import facts
from zraft.client import requests
from zraft.client.core.calls.outbox import MAX_CALLS_PER_FRAME, MAX_FRAME_BODY_BYTES
from zraft.client.core.routing.route import MAX_PROBES
from zraft.errors import Closed, InvalidRequest, OutcomeUnknown
from zraft.flow.limits import MAX_IN_FLIGHT
from zraft.protocol.codec import MAX_KEY_BYTES, Op, ResultCode, encode_result
from zraft.protocol.kinds import RequestKind
from zraft.protocol.limits import MAX_LARGE_VALUE_BYTES
from zraft.protocol.wire.clients import ResponseStatus
from zraft.txn import prefix


def test_the_first_write_opens_a_session():
    script = Script()
    outcome = script.set(b"v1")
    (attempt,) = script.open_session(script.sent())
    assert attempt.endpoint == A
    assert attempt.command == (1000, 1, 0, Op.SET, (b"k", b"v1"))
    script.response(attempt, body=ok(7))
    assert (outcome.value, outcome.error, outcome.times) == (7, None, 1)


def test_writes_that_wait_for_one_session_open_only_one_and_keep_their_order():
    script = Script()
    for value in (b"1", b"2", b"3"):
        script.set(value)
    attempts = script.open_session(script.sent())
    assert [(attempt.number, attempt.command[4][1]) for attempt in attempts] == [(1, b"1"), (2, b"2"), (3, b"3")]
    assert script.frames == 2


def test_a_read_needs_no_session():
    script = Script()
    outcome = script.get()
    (attempt,) = script.sent()
    assert attempt.kind == RequestKind.READ
    script.response(attempt, body=ok((b"k", b"v", 3, 4, 2), 9))
    assert outcome.value == b"v"
    at_revision = script.submit(requests.get_at_revision(b"k"))
    absent = script.get()
    first, second = script.sent()
    script.response(first, body=ok((b"k", b"v", 3, 4, 2), 9))
    script.response(second, body=ok(None, 9))
    assert at_revision.value == (b"v", 9)
    assert absent.times == 1 and absent.value is None


def test_delete_and_cas_return_whether_they_succeeded(script):
    outcomes = [
        script.submit(requests.delete_key("k")),
        script.submit(requests.compare_and_set("k", None, "n")),
        script.submit(requests.compare_and_set("k", "o", "n")),
    ]
    attempts = script.sent()
    assert [attempt.command[3:] for attempt in attempts] == [
        (Op.DELETE, (b"k",)),
        (Op.CAS, (b"k", None, b"n")),
        (Op.CAS, (b"k", b"o", b"n")),
    ]
    script.reply_all(
        [(attempt, 0, ok(answer, 5)) for attempt, answer in zip(attempts, (True, False, True), strict=True)]
    )
    assert [outcome.value for outcome in outcomes] == [True, False, True]


def test_the_low_water_mark_stays_below_the_lowest_pending_number(script):
    for _ in range(4):
        script.set()
    two, three, four, five = script.sent()
    assert [attempt.number for attempt in (two, three, four, five)] == [2, 3, 4, 5]
    script.response(four, body=ok(4))
    script.response(three, body=ok(3))
    script.set()
    (six,) = script.sent()
    assert six.command[:3] == (1000, 6, 1)  # 2 is unanswered
    script.response(two, body=ok(2))
    script.set()
    (seven,) = script.sent()
    assert seven.command[:3] == (1000, 7, 4)  # 5 is unanswered
    script.reply_all([(five, 0, ok(5)), (six, 0, ok(6)), (seven, 0, ok(7))])
    script.set()
    assert script.sent()[0].command[:3] == (1000, 8, 7)


def test_an_abandoned_write_releases_the_low_water_mark(script):
    late = script.set(timeout=0.05)
    (two,) = script.sent()
    script.sent(after=0.1)
    assert isinstance(late.error, OutcomeUnknown)
    script.set()
    assert script.sent()[0].command[:3] == (1000, 3, 2)
    script.response(two, body=ok(2))  # too late
    assert late.times == 1


def test_queued_requests_share_a_frame(script):
    frames = script.frames
    for _ in range(20):
        script.set()
        script.get()
    assert len(script.sent()) == 40
    assert script.frames == frames + 1


def test_frames_are_bounded_in_number_and_size(script):
    frames = script.frames
    for _ in range(4 * MAX_CALLS_PER_FRAME + 1):
        script.get()
    assert len(script.sent()) == 4 * MAX_CALLS_PER_FRAME + 1
    assert script.frames == frames + 5
    for _ in range(5):
        script.submit(requests.get_value(b"k")._replace(body=bytes(MAX_FRAME_BODY_BYTES // 3)))
    assert len(script.sent()) == 5
    assert script.frames == frames + 7


def test_numbers_stay_within_the_window_above_the_low_water_mark(script):
    for _ in range(MAX_IN_FLIGHT + 10):
        script.set()
    attempts = script.sent()
    assert len(attempts) == MAX_IN_FLIGHT
    script.reply_all([(attempt, 0, ok(1)) for attempt in attempts[1:]])
    assert script.sent() == []  # one response is missing, and nodes must cache all results above it
    script.response(attempts[0], body=ok(1))
    (first, *rest) = script.sent()
    assert len(rest) == 9
    assert first.number - first.command[2] == 1


def test_an_unproven_leader_gets_few_requests_until_it_answers_one():
    script = Script()
    for _ in range(MAX_PROBES + 50):
        script.get()
    attempts = script.sent()
    assert len(attempts) == MAX_PROBES
    script.response(attempts[0], body=ok(None, 1))
    assert len(script.sent()) == 50


def test_stale_reads_leave_room_for_the_calls_that_find_the_leader():
    script = Script()
    for _ in range(3 * MAX_PROBES):
        script.submit(requests.get_value(b"k")._replace(kind=RequestKind.READ_HERE))
    for _ in range(2 * MAX_PROBES):
        script.get()
    kinds = [attempt.kind for attempt in script.sent()]
    assert kinds == [RequestKind.READ_HERE] * 3 * MAX_PROBES + [RequestKind.READ] * MAX_PROBES


def test_a_canceled_call_gets_no_result_while_others_do(script):
    before, cancelled, after = script.set(), script.set(), script.set()
    assert cancelled.call is not None
    attempts = script.sent()
    script.core.cancel(cancelled.call)
    script.core.cancel(cancelled.call)
    script.reply_all([(attempt, 0, ok(attempt.number)) for attempt in attempts])
    assert (before.value, cancelled.times, after.value) == (2, 0, 4)
    unsent = script.set()
    assert unsent.call is not None
    script.core.cancel(unsent.call)
    script.set()
    assert [attempt.command[:3] for attempt in script.sent()] == [(1000, 5, 4)]


def test_oversized_keys_and_values_are_rejected_locally():
    for build in (
        lambda: requests.set_key(b"k" * (MAX_KEY_BYTES + 1), b""),
        lambda: requests.set_key(b"k", b"v" * (MAX_LARGE_VALUE_BYTES + 1)),
        lambda: requests.compare_and_set(b"k", b"v" * (MAX_LARGE_VALUE_BYTES + 1), b""),
        lambda: requests.get_value("k" * (MAX_KEY_BYTES + 1)),
        lambda: prefix("k" * (MAX_KEY_BYTES + 1)),
        lambda: requests.set_key("\udcff", b""),
    ):
        with pytest.raises(InvalidRequest):
            build()
    with pytest.raises(TypeError, match=facts("key ... bytes ... int")):
        requests.get_value(7)


def test_an_invalid_request_is_not_retried(script):
    by_node, by_machine, refused = script.set(), script.set(), script.submit(requests.transfer_leadership("n9"))
    attempts = {attempt.body: attempt for attempt in script.sent()}
    two, three, transfer = sorted(attempts.values(), key=lambda attempt: (attempt.kind, attempt.id))
    script.response(two, ResponseStatus.INVALID, b"too large")
    script.response(three, body=encode_result(ResultCode.BAD_COMMAND, "no such op"))
    script.response(transfer, ResponseStatus.REFUSED, b"n9 is not a member")
    for outcome, text in ((by_node, "too large"), (by_machine, "no such op"), (refused, "n9 is not a member")):
        assert isinstance(outcome.error, InvalidRequest)
        assert text in str(outcome.error)
    assert script.sent(after=10.0) == []


def test_close_fails_pending_and_later_calls_and_closes_the_session(script):
    sent = script.set()
    (attempt,) = script.sent()
    unsent, read = script.set(), script.get()
    closed = []
    script.core.close(script.now + 0.2, lambda: closed.append(True))
    assert [type(outcome.error) for outcome in (sent, unsent, read)] == [OutcomeUnknown, Closed, Closed]
    after = script.set()
    assert isinstance(after.error, Closed)
    (closing,) = script.sent()
    assert closing.command == (1000, 3, 2, Op.CLOSE_SESSION, ())
    assert not closed
    script.response(closing, body=ok())
    assert closed == [True]
    assert script.core.next_wakeup(script.now) is None or script.sent(after=1.0) == []


def test_closing_waits_no_longer_than_its_deadline(script):
    closed = []
    script.core.close(script.now + 0.2, lambda: closed.append(True))
    script.sent(after=0.19)
    assert not closed
    script.sent(after=0.03)
    assert closed == [True]


def test_closing_without_a_session_is_done_at_once():
    script = Script()
    waiting = script.set()
    closed = []
    script.core.close(script.now + 0.2, lambda: closed.append(True))
    assert closed == [True]
    assert isinstance(waiting.error, Closed)
    assert script.sent(after=1.0) == []
