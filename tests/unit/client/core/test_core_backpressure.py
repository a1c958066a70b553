"""How much a client keeps in flight, and what overtakes its bulk writes."""

import pytest

from tests.unit.client.scripted_cluster import BUSY, A, Script, ok
from zraft.client.leases import renew
from zraft.flow.limits import MAX_IN_FLIGHT, MAX_IN_FLIGHT_BYTES
from zraft.protocol.codec import Op
from zraft.protocol.kinds import RequestKind

QUARTER = bytes(MAX_IN_FLIGHT_BYTES // 4)


@pytest.fixture
def script():
    return Script().with_session()


def write(script, value, count):
    for _ in range(count):
        script.set(value, timeout=60)
    return script.sent()


def test_bytes_in_flight_are_bounded_but_reads_go_on(script):
    attempts = write(script, QUARTER, 10)
    assert len(attempts) == 4
    assert write(script, b"small", 1) == [], "writes keep their order"
    script.get()
    assert script.next_attempt().kind == RequestKind.READ
    script.response(attempts[0], body=ok(2))
    assert script.next_attempt().number == 6


def test_reads_in_flight_are_bounded(script):
    for _ in range(MAX_IN_FLIGHT + 10):
        script.get()
    attempts = script.sent()
    assert len(attempts) == MAX_IN_FLIGHT
    script.response(attempts[0], body=ok(None, 1))
    assert len(script.sent()) == 1


def test_after_busy_only_as_much_is_resent_as_the_node_admitted(script):
    first, *rejected = write(script, QUARTER, 40)
    script.reply_all([(attempt, BUSY, b"") for attempt in rejected])
    assert script.sent(after=0.06) == []
    rounds = [[first]]
    while rounds[-1]:
        script.reply_all([(attempt, 0, ok(2)) for attempt in rounds[-1]])
        rounds.append(script.sent())
    assert [attempt.number for attempts in rounds for attempt in attempts] == list(range(2, 42))
    assert len(rounds[1]) <= 2 and max(map(len, rounds)) == 4


def test_one_write_is_retried_if_all_were_rejected(script):
    script.reply_all([(attempt, BUSY, b"") for attempt in write(script, QUARTER, 10)])
    assert script.next_attempt().number == 2


@pytest.mark.parametrize(("value", "count"), [(QUARTER, 10), (b"v", MAX_IN_FLIGHT + 10)], ids=["bytes", "requests"])
def test_a_renewal_overtakes_a_full_window_and_a_backoff(script, value, count):
    script.response(write(script, value, count)[-1], BUSY)
    script.submit(renew(7))
    script.submit(renew(8))
    (batch,) = script.sent()
    assert batch.command[4] == (((Op.RENEW, (7,)), (Op.RENEW, (8,))),)


def test_requests_are_not_resent_while_earlier_ones_complete(script):
    *queued, lost = write(script, b"v", 20)
    script.sign_of_life(A)
    for attempt in queued:
        script.response(attempt, body=ok(2))
        assert script.sent(after=0.3) == []
    resent = []
    for _ in range(4):
        script.sign_of_life(A)
        resent += script.sent(after=0.3)
    assert [attempt.number for attempt in resent] == [lost.number]
