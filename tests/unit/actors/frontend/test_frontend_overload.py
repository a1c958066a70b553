"""Fair scheduling of commands, and backpressure."""

from collections import Counter, deque
from itertools import accumulate

import pytest

from tests.unit.actors.frontend_harness import (
    BUSY,
    COMMAND,
    MEMBERS,
    NOT_LEADER,
    OK,
    PING,
    READ,
    STATUS,
    TRANSFER,
    UNKNOWN,
    WATCH,
    WRITE,
    A,
    B,
    FrontendHarness,
)
from zraft import txn
from zraft.actors.frontend.actor import OVERLOADED, SWEEP_INTERVAL_MS
from zraft.client.txn import transaction
from zraft.flow import limits
from zraft.flow.costs import SCAN_UNITS, estimate
from zraft.flow.limits import LIGHT_COST, OVERDUE_MS
from zraft.flow.scheduler import WriteScheduler
from zraft.messages import CancelReads, Propose, Responses
from zraft.protocol.codec import Op, pack_batch, pack_command
from zraft.protocol.kinds import LimitClass


def write(size, number=1):
    return pack_command(1, number, 0, Op.SET, (b"k", bytes(size)))


def encoded(comparisons, *operations):
    return pack_command(1, 1, 0, Op.TRANSACTION, transaction(txn.txn(comparisons, operations)).arguments)


SMALL, LARGE = write(10), write(128 * 1024)
RENEWAL = pack_command(1, 1, 0, Op.RENEW, ((7,),))
SCAN = encoded([txn.prefix("a").version > 0])


def proposed(sent):
    return [proposal for _, message in sent if type(message) is Propose for proposal in message.proposals]


def flood(scene, bodies, client=A, kind=WRITE):
    return proposed(
        [sent for number, body in enumerate(bodies) for sent in scene.ask((number, kind, body), client=client)]
    )


def drain(scene, proposals, status=OK):
    """Respond to each proposal in turn, and return all commands in log order."""
    for token, _ in proposals:
        proposals.extend(proposed(scene.say("applier", Responses(((token, status, b""),)))))
    return [body for _, body in proposals]


@pytest.fixture
def scene():
    return FrontendHarness()


@pytest.mark.parametrize(
    "body",
    [
        SCAN,
        encoded([], txn.range("a", order=txn.entry.mod_revision, limit=1)),
        encoded([], txn.range("a")),
        encoded([], txn.txn([txn.prefix("a").version > 0], [])),
        pack_batch(1, 1, 0, [(Op.RENEW, (7,)), (Op.TRANSACTION, (), (), ((2, b"a", None, False),))]),
    ],
    ids=["comparison", "sorted read", "unlimited read", "nested", "range delete in a batch"],
)
def test_commands_that_scan_are_expensive(body):
    command = estimate(body)
    assert command.cost >= SCAN_UNITS and not command.is_renewal


def test_the_transactions_of_a_lock_are_light():
    assert estimate(encoded([], txn.put("a/1", "x", lease=7), txn.range("a/", limit=0))).cost <= LIGHT_COST
    assert estimate(encoded([txn.key("a/1").version > 0], txn.delete("a/1"))).cost <= LIGHT_COST


def test_malformed_commands_have_a_positive_cost():
    body = encoded([txn.key("a").version > 0], txn.range("a", limit=3))
    for position in range(len(body)):
        for byte in range(256):
            cost = estimate(body[:position] + bytes([byte]) + body[position + 1 :]).cost
            assert type(cost) is int and cost > 0


def test_light_connections_and_renewals_bypass_the_queue(scene):
    assert len(flood(scene, [LARGE] * 20)) == 2
    assert flood(scene, [SMALL], client=B)
    assert flood(scene, [RENEWAL], kind=COMMAND)
    assert not flood(scene, [SMALL]), "it must not overtake the writes of its own connection"


@pytest.mark.parametrize("status", [OK, NOT_LEADER])
def test_a_connection_keeps_its_order(scene, status):
    bodies = [write(300_000 * (number % 3), number) for number in range(1, 30)]
    assert drain(scene, flood(scene, bodies), status) == bodies
    assert len(scene.answers()) == len(bodies)
    assert not scene.actor.writes._lanes and not scene.actor.pending.limits[LimitClass.DATA].by_connection


def test_connections_get_equal_shares_of_cost(scene):
    quarter = write(32 * 1024)
    first = flood(scene, [LARGE] * 40) + flood(scene, [quarter] * 80, client=B)
    leads = list(accumulate(estimate(body).cost * (1 if body == LARGE else -1) for body in drain(scene, first)[2:92]))
    assert max(map(abs, leads)) < limits.WRITE_QUANTUM + estimate(LARGE).cost, "neither is ever ahead by over a round"


@pytest.mark.parametrize("actor", ["consensus", "applier"])
def test_a_restart_empties_the_window_and_the_queue(scene, actor):
    flood(scene, [LARGE] * 10)
    assert scene.restarted(actor) == []
    assert scene.answers() == [(number, UNKNOWN, b"") for number in range(10)]
    assert len(flood(scene, [LARGE] * 10)) == 2


@pytest.mark.parametrize(
    ("limit", "value", "kind", "body"),
    [
        ("MAX_PENDING", 10, READ, b""),
        ("MAX_PENDING_BYTES", 20_000, WRITE, bytes(2000)),
        ("MAX_WATCHES", 10, WATCH, b""),
    ],
    ids=["requests", "bytes", "watches"],
)
def test_one_connection_cannot_exhaust_a_limit(monkeypatch, limit, value, kind, body):
    monkeypatch.setattr(limits, limit, value)
    monkeypatch.setattr(limits, "MAX_GROUP_DELAY_MS", 0)  # what is admitted is forwarded at once
    scene = FrontendHarness()
    flood(scene, [body] * 10, kind=kind)
    assert scene.answers() == [(8, BUSY, OVERLOADED), (9, BUSY, OVERLOADED)]
    assert scene.actor.status()["refusals"]["overload"] == 2
    assert scene.ask((1, kind, body), client=B)


def test_large_requests_of_many_connections_do_not_lock_out_small_ones(monkeypatch):
    monkeypatch.setattr(limits, "MAX_PENDING_BYTES", 10 * len(LARGE))
    scene = FrontendHarness()
    for number in range(10):
        flood(scene, [LARGE], client=bytes([number]))
    scene.ask((1, WRITE, write(limits.SMALL_BYTES)), (2, WRITE, SMALL))
    assert scene.answers() == [(1, BUSY, OVERLOADED)]


def test_a_full_node_admits_watches_administration_and_a_bounded_number_of_renewals(monkeypatch):
    monkeypatch.setattr(limits, "MAX_PENDING", 0)
    monkeypatch.setattr(limits, "MAX_GROUP_DELAY_MS", 0)
    scene = FrontendHarness()
    assert not scene.ask((1, COMMAND, SMALL))
    for kind in (WATCH, STATUS, MEMBERS, TRANSFER):
        assert scene.ask((1, kind, b""))
    assert 100 < len(flood(scene, [RENEWAL] * 300, kind=COMMAND)) < 200


def ping_after(scene, delay_ms):
    scene.context.clock.now_ms += delay_ms
    return scene.ask((0, PING, b""), client=B)


def test_the_queued_requests_of_a_closed_connection_are_dropped(scene):
    scene.ask((1, READ, b""), client=B)
    in_flight = flood(scene, [LARGE] * 10) + flood(scene, [SCAN], client=B, kind=COMMAND)
    tokens = tuple(message[0][0][0] for _, message in scene.ask((20, READ, b""), (21, WATCH, b"")))
    scene.port.gone.add(A)
    assert ping_after(scene, SWEEP_INTERVAL_MS) == [("applier", CancelReads(tokens))]
    assert drain(scene, in_flight) == [LARGE, LARGE, SCAN]


def test_old_reads_are_canceled_but_not_old_watches(scene):
    _, (_, read) = scene.ask((1, WATCH, b""), (2, READ, b""))
    assert ping_after(scene, OVERDUE_MS - SWEEP_INTERVAL_MS) == []
    assert ping_after(scene, SWEEP_INTERVAL_MS) == [("applier", CancelReads((read.reads[0][0],)))]


def test_a_lost_response_does_not_block_the_queue_forever(scene):
    flood(scene, [LARGE] * 10)
    assert len(proposed(ping_after(scene, OVERDUE_MS + 1))) == 2


def saturate(body, work_ms, delays_ms):
    """Keep a pipeline full for 30 s per delay. Return its utilization and its worst latency in the last 10 s."""
    scheduler, in_flight, free_ms, latencies = WriteScheduler(), deque(), 0, []
    scheduler.window.on_applied(0, 0, 0, delays_ms[0])  # the session was opened
    end_ms = 30_000 * len(delays_ms)
    for now_ms in range(end_ms):
        while in_flight and in_flight[0][1] <= now_ms:
            token, _ = in_flight.popleft()
            scheduler.remove(token, now_ms)
        tokens = list(scheduler.take_due(now_ms))
        if len(scheduler.queued) < 50 and scheduler.add(A, now_ms, estimate(body), now_ms):
            tokens.append(now_ms)
        for token in tokens:
            free_ms = max(free_ms, now_ms + delays_ms[now_ms // 30_000]) + work_ms
            in_flight.append((token, free_ms))
            if now_ms >= end_ms - 10_000:
                latencies.append(free_ms - now_ms)
    return len(latencies) * work_ms / 10_000, max(latencies)


@pytest.mark.slow
@pytest.mark.parametrize(
    ("body", "work_ms", "delays_ms", "max_latency_ms"),
    [
        (LARGE, 4, [1], 30),
        (LARGE, 4, [150], 330),
        (LARGE, 4, [1, 150], 330),
        (LARGE, 15, [1], 60),
        (SCAN, 80, [1], 85),
        (SCAN, 3, [30], 90),
    ],
    ids=["LAN", "WAN", "the disk slows down", "slow CPU", "long scans", "short scans on a WAN"],
)
def test_the_window_keeps_the_pipeline_busy_and_short(body, work_ms, delays_ms, max_latency_ms):
    utilization, latency_ms = saturate(body, work_ms, delays_ms)
    assert utilization > 0.95
    assert latency_ms <= max_latency_ms


def test_a_new_connection_gets_no_credit_for_the_time_before_it_arrived(scene):
    later = write(128 * 1024, 2)
    in_flight = flood(scene, [LARGE] * 40)
    for _ in range(20):
        in_flight += proposed(scene.say("applier", Responses(((in_flight.pop(0)[0], NOT_LEADER, b""),))))
    assert flood(scene, [later] * 20, client=B) == []
    assert Counter(drain(scene, in_flight, NOT_LEADER)[2:12]) == {LARGE: 5, later: 5}
