"""A node sends empty frames to the clients that ask for them and wait for a watch."""

from itertools import pairwise
from math import inf

import pytest

from tests.unit.actors import simulated
from tests.unit.actors.frontend_harness import OK, PARTIAL, PING, READ, STREAM, WATCH, A, B, FrontendHarness
from zraft.actors.frontend.keepalives import GROUP_MS, MAX_GROUP, STAGGER_MS, Keepalives
from zraft.client import requests
from zraft.client.core.routing.link import PING_WATCHED_AFTER_SECONDS
from zraft.messages import CancelReads, Responses
from zraft.protocol.wire.clients import KEEPALIVE_MS, WATCHING, pack_responses


def subscribe(frontend, client=A, kind=WATCH, body=WATCHING):
    """Send a request and a ping, and return the token of the request."""
    frontend.ask((1, kind, b"query"), client=client)
    frontend.ask((2, PING, body), client=client)
    assert frontend.answers(client) == [(2, OK, b"")]
    return frontend.actor.pending.last_token


def wait(frontend, duration_ms):
    """Run the frontend's timer, and return the time and the receiver of each frame, which must be empty."""
    end_ms, sent = frontend.context.now_ms() + duration_ms, []
    while (wakeup_ms := frontend.actor.wakeup_ms) is not None and wakeup_ms <= end_ms:
        frontend.wake(wakeup_ms)
        for client, frame in frontend.port.sent:
            assert frame == pack_responses(frontend.actor.frontend_id, ())
            sent.append((wakeup_ms, client))
        frontend.port.sent = []
    frontend.context.clock.now_ms = end_ms
    return sent


@pytest.mark.parametrize("kind", [WATCH, STREAM])
@pytest.mark.parametrize("start_ms", [0, 1, GROUP_MS - 1])
def test_each_silence_ends_well_before_the_client_would_ping(kind, start_ms):
    frontend = FrontendHarness()
    wait(frontend, start_ms)
    subscribe(frontend, kind=kind)
    times = [frontend.context.now_ms()] + [at for at, _ in wait(frontend, 4_000)]
    assert len(times) == 5
    for sooner, later in pairwise(times):
        assert KEEPALIVE_MS - GROUP_MS < later - sooner <= 1000 * PING_WATCHED_AFTER_SECONDS - 100


def test_frames_that_are_due_at_similar_times_leave_together():
    frontend = FrontendHarness()
    wait(frontend, -frontend.context.now_ms() % GROUP_MS)
    subscribe(frontend, A)
    wait(frontend, GROUP_MS - 1)
    subscribe(frontend, B)
    (first_ms, first), (second_ms, second) = wait(frontend, KEEPALIVE_MS)
    assert (first, second, second_ms) == (A, B, first_ms)


def test_a_large_fleet_is_divided_into_groups_that_are_never_late():
    keepalives, fleet = Keepalives(), [b"%d" % number for number in range(3 * MAX_GROUP + 1)]
    for connection in fleet:
        keepalives.subscribe(connection, 0)
    keepalives.take_due(fleet, set(fleet), GROUP_MS)  # as after an event for all
    sent = [(keepalives.next_ms, len(keepalives.take_due((), set(fleet), keepalives.next_ms))) for _ in range(8)]
    first = [(GROUP_MS + KEEPALIVE_MS - step * STAGGER_MS, MAX_GROUP if step < 3 else 1) for step in (3, 2, 1, 0)]
    assert sent == first + [(at + KEEPALIVE_MS, count) for at, count in first]


def test_a_response_postpones_only_its_own_connections_frame():
    frontend = FrontendHarness()
    wait(frontend, -frontend.context.now_ms() % GROUP_MS)
    token = subscribe(frontend, A, STREAM)
    subscribe(frontend, B)
    wait(frontend, 500)
    frontend.say("applier", Responses(((token, PARTIAL, b"changes"),)))
    assert frontend.answers(A) == [(1, PARTIAL, b"changes")]
    assert [client for _, client in wait(frontend, 400)] == [B]
    assert [client for _, client in wait(frontend, 500)] == [A]


def test_the_subscription_outlasts_a_watch_request_that_is_followed_by_another():
    frontend = FrontendHarness()
    frontend.say("applier", Responses(((subscribe(frontend), OK, b""),)))
    frontend.ask((3, WATCH, b"query"))
    assert frontend.answers() == [(1, OK, b"")]
    assert [client for _, client in wait(frontend, KEEPALIVE_MS)] == [A]


def test_the_watch_of_a_closed_connection_is_canceled_although_nobody_pings():
    """Otherwise the poll of a worker that has gone would get the hint for the next job."""
    frontend = FrontendHarness()
    token = subscribe(frontend)
    frontend.port.is_connected = lambda connection: False
    wait(frontend, KEEPALIVE_MS)
    assert frontend.context.taken() == [("applier", CancelReads((token,)))]


@pytest.mark.parametrize(("kind", "body"), [(WATCH, b""), (READ, WATCHING)], ids=["an older client", "no watch"])
def test_other_clients_get_none(kind, body):
    """A client whose watch is lost must ping to find that out."""
    frontend = FrontendHarness()
    subscribe(frontend, kind=kind, body=body)
    assert wait(frontend, 2 * KEEPALIVE_MS) == [] and frontend.actor.wakeup_ms is None


@pytest.mark.slow
def test_an_idle_watcher_pings_once_and_still_leaves_a_frozen_leader_in_time():
    scene = simulated.Scene(1, simulated.OPTIONS._replace(clients=1, think_ms=500)).begin()
    leader, watcher = scene.pick("leader"), simulated.ScriptedClient(scene.cluster, timeout=inf)
    watcher.ask(requests.get_at_revision(b""))
    scene.run_until(lambda: watcher.answers)
    (_, revision), _ = watcher.answers.pop()
    watcher.ask(requests.watch(revision, b"quiet", b"quiet\0"))
    scene.run_for(1_500)
    request_id = watcher._core._outbox.new_request_id()
    scene.run_for(3_000)
    assert watcher._core._outbox.new_request_id() == request_id + 1, "it has sent nothing"
    simulated.process_of(leader).paused_until_us = scene.cluster.scheduler.now_us + 10_000_000
    route = watcher._core._route
    link = route.target
    scene.run_until(lambda: route.target is not link and route.target.watches, 1_400)
