"""A configured endpoint may be a load balancer, so it is reconnected if it stays silent or leaderless."""

from collections import deque
from math import inf

import pytest

from tests.unit.client.scripted_cluster import BUSY, NOT_LEADER, A, B, C, Script, ok
from zraft.client import requests
from zraft.client.core.routing.failover import SILENT_LEADER_SECONDS
from zraft.client.core.routing.link import REPEATED_BYTES_A_SECOND, TRANSFER_SECONDS, Link
from zraft.client.core.routing.route import MEMBER_RECONNECT_SECONDS
from zraft.client.watch import WatchReader, select
from zraft.errors import OutcomeUnknown
from zraft.flow.tcp_progress import Progress
from zraft.protocol.kinds import RequestKind
from zraft.protocol.query_schema import WatchDetails
from zraft.protocol.wire.clients import ResponseStatus, pack_partial

DETECTION_SECONDS = 0.4  # until a ping has timed out


def frozen(*endpoints, members=()):
    """Return a client with a session, whose nodes have just stopped responding."""
    script = Script(*endpoints)
    script.members = dict.fromkeys(endpoints, list(members))
    script.with_session()
    script.held, script.cluster_at = [], dict.fromkeys(endpoints)
    return script


def seconds_until_reconnected(script, endpoint=A, within=100):
    script.dropped.clear()
    script.retries, began = [], script.now
    while endpoint not in script.dropped and script.now - began < within:
        script.retries = script.sent(after=0.05)
    return script.now - began if endpoint in script.dropped else inf


def reject_for(script, seconds, status=NOT_LEADER):
    end = script.now + seconds
    while script.now < end:
        for attempt in script.sent(after=0.01):
            script.response(attempt, status)


@pytest.mark.parametrize("endpoints", [(A,), (A, B)])
def test_a_write_on_a_silent_connection_is_repeated_on_a_new_one(endpoints):
    script = frozen(*endpoints)
    outcome = script.set(timeout=10)
    first = script.next_attempt()
    assert seconds_until_reconnected(script) == pytest.approx(DETECTION_SECONDS + TRANSFER_SECONDS, abs=0.1)
    (again,) = [each for each in script.retries + script.sent(after=0.1) if each.kind == first.kind]
    script.response(again, body=ok(2))
    assert (again.number, outcome.value) == (first.number, 2)


def test_a_silent_connection_that_responds_again_is_kept():
    script = frozen(A)
    outcome = script.set(timeout=10)
    attempt = script.next_attempt()
    script.sent(after=DETECTION_SECONDS + TRANSFER_SECONDS / 2)
    script.response(attempt, body=ok(2))
    assert outcome.value == 2
    script.set(timeout=10)
    script.pending_at = {A: [script.next_attempt().id]}
    for _ in range(20):
        script.sent(after=TRANSFER_SECONDS / 10)
        script.sign_of_life(A)
    assert not script.dropped


def test_a_write_stays_in_doubt_after_a_reconnection():
    script = frozen(A)
    outcome = script.set()
    seconds_until_reconnected(script)
    (again,) = [each for each in script.retries if each.kind == RequestKind.WRITE]
    script.response(again, NOT_LEADER)
    reject_for(script, 2)
    assert type(outcome.error) is OutcomeUnknown


def test_a_watch_alone_leaves_a_silent_connection():
    script = frozen(A)
    script.submit(requests.watch(0, b"k", None), inf)
    assert seconds_until_reconnected(script) < 5


def test_a_large_write_gets_the_time_to_arrive():
    script = frozen(A)
    script.set(bytes(10 * REPEATED_BYTES_A_SECOND), timeout=60)
    assert seconds_until_reconnected(script) == pytest.approx(DETECTION_SECONDS + TRANSFER_SECONDS + 10, abs=0.1)


def test_a_response_that_is_arriving_is_not_interrupted():
    script = frozen(A)
    script.core.on_opened(A, lambda: Progress(max(0.0, script.now - 127), 0.2))
    script.get(timeout=60)
    assert 30 <= seconds_until_reconnected(script) < 31.1


def test_a_call_gets_twice_the_time_after_each_interruption():
    script = frozen(A)
    script.get(timeout=100)
    for factor in (1, 2, 4, 8):
        assert 0 < seconds_until_reconnected(script) - factor * TRANSFER_SECONDS < factor + DETECTION_SECONDS
        script.sign_of_life(A)  # a small response overtakes the large one


def test_a_feed_that_has_worked_again_gets_no_more_time_at_the_next_freeze():
    script = frozen(A)
    reader = WatchReader(select("k", False, WatchDetails()), 9, lambda: None)
    script.core.streams.add(reader.subscription)
    script.response(script.next_attempt(), ResponseStatus.PARTIAL, pack_partial(9, ok([], 9)))
    for _ in range(3):
        assert seconds_until_reconnected(script) < 5
        for attempt in script.retries + script.sent(after=0.1):
            script.response(attempt, body=ok(None, 9) if attempt.kind == RequestKind.READ else b"[]")
        script.response(script.next_attempt(), ResponseStatus.PARTIAL, pack_partial(9, ok([], 9)))
        script.sent()
        for endpoint, request_id in script.held:
            script.answer_endpoints(endpoint, request_id)


def test_a_call_that_cannot_be_repeated_keeps_its_connection():
    script = frozen(A)
    outcome = script.submit(requests.transfer_leadership(None), timeout=10)
    assert seconds_until_reconnected(script, within=9.9) == inf and not outcome.times


def test_a_reconnection_does_not_wait_long_for_its_handshake():
    script = frozen(A)
    script.set(timeout=10)
    script.sent(after=3)
    script.down = {A}
    seconds_until_reconnected(script)
    assert 1 <= seconds_until_reconnected(script) < 2.2


@pytest.mark.parametrize("endpoints", [(A,), (A, B), (A, B, C)])
def test_every_leaderless_endpoint_is_reconnected(endpoints):
    script = Script(*endpoints)
    script.get()
    reject_for(script, 0.95)
    assert script.dropped == []
    reject_for(script, 0.2)
    assert sorted(script.dropped) == sorted(endpoints)


def test_a_node_that_stays_busy_is_left():
    """A node with a stalled consensus rejects every request that way."""
    script = Script(A)
    script.get()
    reject_for(script, 1.9, BUSY)
    assert script.dropped == []
    reject_for(script, 0.3, BUSY)
    assert script.dropped == [A]


def seconds_until_left(script, respond, round_trip_seconds=0.1):
    """Make a new read every 10 ms, and pass each attempt to `respond` a round trip after it was sent."""
    link = script.core._route.links[A]
    link.round_trip_seconds, link.on_round_trip = round_trip_seconds, lambda seconds: None  # the script has no delay
    in_flight, began = deque(), script.now
    while A not in script.dropped and script.now - began < 10:
        script.get()
        in_flight += [(script.now + round_trip_seconds, attempt) for attempt in script.sent(after=0.01)]
        while in_flight and in_flight[0][0] <= script.now:
            respond(in_flight.popleft()[1])
    return script.now - began if A in script.dropped else inf


@pytest.mark.parametrize(("status", "seconds"), [(NOT_LEADER, 1), (BUSY, 2)])
@pytest.mark.parametrize("round_trip_seconds", [0.1, 0.3])
def test_a_distant_client_that_always_has_calls_in_flight_leaves_as_soon(status, seconds, round_trip_seconds):
    script = Script(A).with_session()
    took = seconds_until_left(script, lambda attempt: script.response(attempt, status), round_trip_seconds)
    assert seconds < took < seconds + 3 * round_trip_seconds + 0.1


def test_a_redirect_gets_the_time_for_a_handshake():
    script = Script(A).with_session()
    script.down = {B}
    took = seconds_until_left(script, lambda attempt: script.response(attempt, NOT_LEADER, B.encode()), 0.3)
    assert 1 + 9 * 0.3 < took < 1 + 12 * 0.3


@pytest.mark.parametrize(("status", "is_left"), [(BUSY, False), (NOT_LEADER, True)])
def test_a_node_that_holds_a_call_is_left_unless_it_is_just_busy(status, is_left):
    """Sending that call again would add to the load of a busy node."""
    script = Script(A).with_session()
    script.set(timeout=20)
    script.pending_at = {A: [script.next_attempt().id]}
    assert (seconds_until_left(script, lambda attempt: script.response(attempt, status)) < inf) is is_left


def test_a_node_that_does_not_know_its_cluster_is_left():
    script = Script(A)
    script.cluster_at = {A: 0}
    script.get()
    assert seconds_until_reconnected(script) < 1.2


@pytest.mark.slow
def test_reconnections_back_off_during_an_outage_and_start_over_after_it():
    script = Script(A)
    script.get(timeout=100)
    reject_for(script, 60)
    assert 4 <= len(script.dropped) <= 15
    script.response(script.next_attempt(), body=ok(None, 1))
    script.dropped.clear()
    script.get()
    reject_for(script, 1.1)
    assert script.dropped == [A]


def test_the_address_of_a_member_is_reconnected_much_later():
    script = frozen(A, members=[A])
    script.set(timeout=100)
    assert MEMBER_RECONNECT_SECONDS < seconds_until_reconnected(script) < MEMBER_RECONNECT_SECONDS + 4


def test_a_timeout_blames_the_configured_endpoint_and_not_a_member_that_was_never_reachable():
    script = frozen(A, members=[B, C])
    script.down = {A, B, C}
    outcomes = [script.get(timeout=tenths / 10) for tenths in range(5, 30)]
    script.sent(after=3)
    assert {str(outcome.error) for outcome in outcomes} == {f"get: timed out; last error: {A} does not respond"}


@pytest.mark.parametrize(
    ("after_the_first_second", "seconds"),
    [
        pytest.param(lambda idle: Progress(idle, 0.2), 1 + TRANSFER_SECONDS, id="freezes"),
        pytest.param(lambda idle: Progress(idle, 2.5), 1 + 2 * 2.5, id="freezes on a long link"),
        pytest.param(lambda idle: Progress(), 1, id="closes the connection"),
    ],
)
def test_a_stale_read_leaves_a_node_that_fails_in_the_middle_of_its_response(after_the_first_second, seconds):
    script = frozen(A, B)
    began = script.now
    moving = Progress(0.0, 0.2)
    script.core.on_opened(A, lambda: after_the_first_second(idle) if (idle := script.now - began - 1) > 0 else moving)
    script.submit(requests.get_value(b"k")._replace(kind=RequestKind.READ_HERE), timeout=60)
    assert script.next_attempt().body == script.next_attempt(within=10).body
    assert seconds <= script.now - began < seconds + 1


def test_a_ping_waits_as_long_as_tcp_would():
    script = frozen(A, B)
    began = script.now
    script.core.on_opened(A, lambda: Progress(script.now - began, 1.5))
    script.submit(requests.get_value(b"k")._replace(kind=RequestKind.READ_HERE))
    assert [script.next_attempt(within=10).endpoint for _ in range(2)] == [A, B]
    assert script.now - began == pytest.approx(1.6, abs=0.01)


def test_a_transfer_does_not_stop_the_pings():
    """The bytes may be the handshake of a hidden reconnection. The node takes the pings as a sign of life, too."""
    script = frozen(A)
    script.core.on_opened(A, lambda: Progress(0.0, 0.2))
    script.get(timeout=60)
    script.sent(after=10)
    assert 10 <= script.pings <= 12


def test_a_new_connection_begins_with_a_ping():
    """Its response tells the descriptor, without which a large first response would look like silence."""
    script = Script(A).with_session()
    script.down = {A}
    script.get()
    script.sent()
    script.down, script.pings = set(), 0
    script.core.on_writable(A, script.now)
    assert script.next_attempt().endpoint == A and script.pings == 1


def test_a_malformed_frame_moves_the_calls_of_its_connection_at_once(script):
    script.get()
    script.next_attempt()
    script.core.on_frame(A, b"HTTP/1.1 400", script.now)
    assert [attempt.endpoint for attempt in script.sent()] == [B] and script.dropped == [A]


def test_a_link_that_was_only_slow_gets_the_next_call(script):
    script.get()
    attempt = script.next_attempt()
    assert [each.endpoint for each in script.sent(after=DETECTION_SECONDS + SILENT_LEADER_SECONDS + 0.01)] == [B]
    script.response(attempt, body=ok(None, 1))
    script.get()
    assert [each.endpoint for each in script.sent()] == [A]


def test_a_silent_link_that_moves_bytes_again_may_be_transferring():
    """Meanwhile no other node is asked to forward the same calls."""
    link = Link(A)
    link.on_silent(0.0, 100.0)
    link.on_lost(True, 100.0)
    assert not link.may_be_transferring(110.0)
    link.progress = lambda: Progress(0.0, 0.2)
    assert link.may_be_transferring(110.0)


def test_a_connection_that_was_leaderless_is_kept_while_a_change_arrives_on_it():
    script = Script(A).with_session()
    script.submit(requests.watch(0, b"k", None), inf)
    script.next_attempt()
    script.get(timeout=0.5)
    script.response(script.next_attempt(), NOT_LEADER)
    script.core.on_opened(A, lambda: Progress(0.0, 0.2))
    script.held, script.cluster_at = [], {A: None}
    assert seconds_until_reconnected(script, within=20) == inf
