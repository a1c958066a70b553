"""The client numbers its writes as they start, and sends none that would only be deferred (writes-in-order)."""

import pytest

from tests.unit.client.scripted_cluster import BUSY, NOT_LEADER, A, B, Script, ok
from tests.wording import facts
from zraft import txn
from zraft.client import operations, requests
from zraft.client.core.calls.session import MIN_WINDOW
from zraft.client.core.leases.renewals import renew
from zraft.client.core.routing.patience import MAX_PATIENCE_SECONDS
from zraft.client.txn import transaction
from zraft.errors import InvalidRequest
from zraft.flow.limits import MAX_REQUEST_BYTES
from zraft.protocol.codec import Op, ResultCode, encode_result, pack_command

SESSION_UNKNOWN = encode_result(ResultCode.SESSION_UNKNOWN)


def deferred(missing):
    return encode_result(ResultCode.TOO_MANY_UNANSWERED, missing)


def in_flight(script, count):
    """Start writes with the numbers from 2 on. Return their outcomes and their attempts, by number."""
    outcomes = {number: script.set(b"%d" % number) for number in range(2, 2 + count)}
    return outcomes, {attempt.number: attempt for attempt in script.sent()}


def numbers(attempts):
    return [attempt.number for attempt in attempts]


def test_writes_in_order__retries_leave_in_order_whatever_the_order_of_their_rejections(script):
    _, attempts = in_flight(script, 4)
    script.reply_all([(attempts[number], NOT_LEADER, B.encode()) for number in (4, 2, 5, 3)])
    script.set()
    assert numbers(script.sent()) == [2, 3, 4, 5, 6]


def test_a_write_waits_for_an_earlier_one_that_will_be_deferred_behind_a_retry(script):
    _, attempts = in_flight(script, 3)
    script.reply_all([(attempts[number], BUSY, b"") for number in (2, 4)])
    script.set()
    assert numbers(script.sent(after=0.06)) == [2]
    script.response(attempts[3], BUSY)
    assert numbers(script.sent(after=0.06)) == [3, 4, 5]


def test_without_an_order_no_write_waits():
    script = Script(is_ordered=False).with_session()
    _, attempts = in_flight(script, 3)
    script.reply_all([(attempts[number], BUSY, b"") for number in (2, 4)])
    script.set()
    assert numbers(script.sent(after=0.06)) == [2, 4, 5]


def test_reads_and_renewals_do_not_wait_and_a_stream_of_renewals_holds_up_no_write(script):
    _, attempts = in_flight(script, 2)
    script.response(attempts[2], body=deferred(2))
    script.set(), script.get(), script.submit(renew(31))
    renewal, read, retry = script.sent()
    assert (renewal.command[3], read.kind, retry.number) == (Op.RENEW, requests.get_value(b"k").kind, 2)
    script.response(attempts[3], body=ok(7))
    assert numbers(script.sent()) == [5]


def test_a_deferral_shows_which_attempts_are_lost_and_they_are_retried_at_once(script):
    outcomes, attempts = in_flight(script, 4)
    script.response(attempts[5], body=deferred(3))
    again = script.sent()
    assert numbers(again) == [3, 4, 5]
    script.reply_all([(attempt, 0, ok(attempt.number)) for attempt in [attempts[2], *again]])
    assert [outcome.value for outcome in outcomes.values()] == [2, 3, 4, 5]


def test_a_write_behind_a_queued_renewal_is_sent_again_only_after_its_response(script):
    script.submit(renew(31)), script.set()
    renewal, write = script.sent()
    script.response(write, body=deferred(renewal.number))
    assert script.sent(after=0.06) == []
    script.response(renewal, body=ok((10_000,), 1))
    assert numbers(script.sent()) == [3]


@pytest.mark.parametrize("holds_up_a_write", [False, True])
def test_a_lost_renewal_is_retried_without_patience_only_if_it_holds_up_a_write(script, holds_up_a_write):
    script.core._route.target._patience.on_delay(MAX_PATIENCE_SECONDS, script.now)
    script.submit(renew(31), timeout=10), script.set(timeout=10) if holds_up_a_write else script.get()
    renewal, other = script.sent()
    script.response(other, body=deferred(renewal.number) if holds_up_a_write else ok(None, 1))
    began = script.now
    while not (retries := script.sent(after=0.1)):
        script.sign_of_life(A)
    assert retries[0].number == renewal.number
    assert (script.now - began < 1.5) == holds_up_a_write


def test_abandoned_numbers_are_filled_so_that_all_retries_take_one_round_trip(script):
    outcomes, attempts = in_flight(script, 7)
    script.reply_all([(attempt, NOT_LEADER, B.encode()) for attempt in attempts.values()])
    for number in (2, 4, 5, 7):
        script.core.cancel(outcomes[number].call)
    first, second, *retries = script.sent()
    filler = Op.RENEW, ()
    assert [each.command[1:] for each in (first, second)] == [
        (4, 2, Op.BATCH, ((filler, filler),)),
        (7, 2, Op.BATCH, ((filler,),)),
    ]
    assert numbers(retries) == [3, 6, 8]
    script.reply_all([(each, 0, ok(each.number)) for each in (first, second, *retries)])
    assert ([outcomes[number].value for number in (3, 6, 8)], script.sent()) == ([3, 6, 8], [])


def test_a_write_that_is_canceled_in_flight_delays_no_other(script):
    outcomes, _ = in_flight(script, 2)
    script.core.cancel(outcomes[3].call)
    script.set()
    assert numbers(script.sent()) == [4]


@pytest.mark.parametrize(("first", "second"), [(2, 3), (3, 2)])
def test_writes_in_order__a_new_session_waits_for_the_writes_of_the_expired_one(script, first, second):
    _, attempts = in_flight(script, 2)
    script.response(attempts[first], body=SESSION_UNKNOWN)
    script.set(b"4"), script.submit(renew(31))
    [renewal] = script.open_session(script.sent())
    assert renewal.command[3] == Op.RENEW
    script.response(attempts[second], body=SESSION_UNKNOWN)
    assert [attempt.command[4][1] for attempt in script.sent()] == [b"2", b"3", b"4"]


def test_set_many_starts_all_its_writes_at_once():
    assert len(next(operations.set_many(dict.fromkeys(map(str, range(600)), ""), 0, 60, None))) == 600


def put_bytes(size):
    return transaction(
        txn.txn(then=[txn.put(str(number), bytes(size // 4 + (number < size % 4))) for number in range(4)])
    )


@pytest.mark.parametrize(
    "request_of",
    [put_bytes, lambda size: requests.get_value(b"k")._replace(body=bytes(size))],
    ids=["a command", "another request"],
)
@pytest.mark.parametrize("endpoint", [None, B])
def test_a_request_that_no_node_accepts_is_refused_before_it_is_sent(script, request_of, endpoint):
    outcome = script.submit(request_of(MAX_REQUEST_BYTES + 1), endpoint=endpoint)
    with pytest.raises(InvalidRequest, match=facts(f"bytes ... limit is {MAX_REQUEST_BYTES}")):
        raise outcome.error
    script.set()
    assert numbers(script.sent()) == [2]


def test_a_command_that_just_fits_is_sent_although_its_estimate_does_not(script):
    request = put_bytes(3_000_000)
    request = put_bytes(3_000_000 + MAX_REQUEST_BYTES - len(pack_command(1000, 2, 1, request.op, request.arguments)))
    script.submit(request)
    assert len(script.next_attempt().body) == MAX_REQUEST_BYTES


def test_every_gap_is_filled_however_many_there_are(script):
    outcomes, attempts = in_flight(script, 700)
    script.reply_all([(attempt, NOT_LEADER, B.encode()) for attempt in attempts.values()])
    for number in range(3, 701):
        script.core.cancel(outcomes[number].call)
    batches = [each.command for each in script.sent() if each.command[3] == Op.BATCH]
    assert [(first, len(commands)) for _, first, _, _, (commands,) in batches] == [(3, 256), (259, 256), (515, 186)]


def test_repeated_deferrals_narrow_the_window_and_successes_widen_it(script):
    outcomes, attempts = in_flight(script, 1000)
    pending, sizes = list(attempts.values()), []
    for _ in range(8):  # as if a log entry had room for the results of only 10
        results = [ok(1)] * 10 + [deferred(pending[10].number)] * (len(pending) - 10)
        script.reply_all([(attempt, 0, result) for attempt, result in zip(pending, results, strict=True)])
        sizes.append(len(pending := script.sent()))
    assert sizes[0] == 990 and sizes[-1] == MIN_WINDOW
    while pending:
        script.reply_all([(attempt, 0, ok(1)) for attempt in pending])
        sizes.append(len(pending := script.sent()))
    assert sizes[8:10] == [2 * MIN_WINDOW, 4 * MIN_WINDOW]
    assert {outcome.value for outcome in outcomes.values()} == {1}
