"""What a client that only watches leaves out, and what it must still notice."""

from math import inf

import pytest

from tests.unit.client.scripted_cluster import A, B, C, Script, ok
from tests.unit.client.two_clusters import Clusters
from zraft.client import requests
from zraft.client.core.leases.renewals import KeptLease
from zraft.client.core.request_types import READ_ANYTHING
from zraft.client.core.routing.failover import SILENT_LEADER_SECONDS
from zraft.client.core.routing.link import PING_AFTER_SECONDS, PING_WATCHED_AFTER_SECONDS, SILENT_AFTER_PING_SECONDS
from zraft.errors import Unavailable
from zraft.flow.tcp_progress import Progress
from zraft.protocol.kinds import RequestKind
from zraft.protocol.wire.clients import KEEPALIVE_MS, WATCHING, pack_responses, unpack_requests

KEEPALIVE_SECONDS = KEEPALIVE_MS / 1000
SEARCH_AFTER_PING_SECONDS = SILENT_AFTER_PING_SECONDS + SILENT_LEADER_SECONDS


def watch(script):
    script.submit(requests.watch(0, b"k", b"k\0"), inf)
    return script.next_attempt()


def keep_alive(script, times):
    """Let A send empty frames, and return the attempts that the client sends meanwhile."""
    attempts = []
    for _ in range(times):
        attempts += script.sent(after=KEEPALIVE_SECONDS)
        script.core.on_frame(A, pack_responses(script.frontend_id[A], ()), script.now)
    return attempts + script.sent()


@pytest.fixture
def script():
    script = Script()
    script.members = {A: [A, B, C]}
    script.with_session().sent()
    return script


# ---- keepalives ----------------------------------------------------------------------------------------------------


def watch_through_a_follower(script):
    script.core._route.is_forwarding = True
    watch(script)


@pytest.mark.parametrize(("begin", "body"), [(watch, WATCHING), (Script.get, b""), (watch_through_a_follower, b"")])
def test_a_client_asks_for_keepalives_only_where_its_watch_is_held(script, begin, body):
    begin(script)
    script.sent()
    script.now += PING_WATCHED_AFTER_SECONDS
    script.core.tick(script.now)
    ping = next(script.core.frames_to_send(script.now))
    assert [item[1:] for item in unpack_requests(ping.frame)] == [(RequestKind.PING, body)]


def test_a_socket_that_stops_being_writable_is_pinged_once_if_it_holds_a_watch(script):
    assert not script.core.on_unwritable(A)
    watch(script)
    script.down = {A}
    assert script.core.on_unwritable(A)
    assert script.next_attempt(within=PING_AFTER_SECONDS).endpoint == B
    assert not script.core.on_unwritable(A)


def test_keepalives_replace_pings_until_they_stop(script):
    watch(script)
    assert (keep_alive(script, 4), script.pings) == ([], 0)
    (read,) = script.sent(after=PING_WATCHED_AFTER_SECONDS + SEARCH_AFTER_PING_SECONDS + 0.01)
    assert (read.endpoint, script.pings) == (B, 2)


@pytest.mark.parametrize("has_read", [True, False], ids=["a read", "a ping"])
def test_a_keepalive_is_no_response(script, has_read):
    """The node may be receiving nothing."""
    watch(script)
    if has_read:
        script.get()
    script.sent(after=0.01 if has_read else PING_WATCHED_AFTER_SECONDS)
    attempts = []
    for _ in range(int((PING_AFTER_SECONDS + SEARCH_AFTER_PING_SECONDS) / 0.05) + 1):
        script.core.on_frame(A, pack_responses(script.frontend_id[A], ()), script.now)
        attempts += script.sent(after=0.05)
    assert B in {attempt.endpoint for attempt in attempts}


@pytest.mark.parametrize("is_uploading", [False, True])
def test_the_bytes_of_a_keepalive_neither_feign_nor_hide_a_transfer(script, is_uploading):
    watch(script)
    script.get()
    script.sent(after=PING_AFTER_SECONDS + SILENT_AFTER_PING_SECONDS - 0.05)
    received_at = script.now
    script.core.on_opened(A, lambda: Progress(0.0 if is_uploading else script.now - received_at, 0.2, is_uploading))
    script.core.on_frame(A, pack_responses(script.frontend_id[A], ()), script.now)
    attempts = script.sent(after=SILENT_LEADER_SECONDS + 0.1)
    assert [attempt.endpoint for attempt in attempts] == ([] if is_uploading else [B])


def test_a_keepalive_does_not_draw_the_client_back_to_a_node_that_ignores_pings(script):
    watch(script)
    (read,) = script.sent(after=PING_WATCHED_AFTER_SECONDS + SEARCH_AFTER_PING_SECONDS + 0.01)
    script.core.on_frame(A, pack_responses(script.frontend_id[A], ()), script.now)
    script.response(read, body=ok(None, 1))
    assert [(attempt.endpoint, attempt.kind) for attempt in script.sent()] == [(B, RequestKind.WATCH)]


def test_the_keepalives_for_one_watch_do_not_hide_the_loss_of_another(script):
    watch(script)
    keep_alive(script, 4)
    watch(script)
    keep_alive(script, 2)
    assert script.pings == 0
    script.sent(after=0.2)
    assert script.pings == 1


def test_a_keepalive_for_a_canceled_watch_is_harmless(script):
    outcome = script.submit(requests.watch(0, b"k", b"k\0"), inf)
    script.sent()
    script.core.cancel(outcome.call)
    assert (keep_alive(script, 2), script.pings) == ([], 0)


@pytest.mark.parametrize(("ttl", "keepalives"), [(10, 3), (4.5, 1), (30, 11)])
def test_a_renewal_that_is_due_before_the_next_keepalive_leaves_with_this_one(script, ttl, keepalives):
    script.core.leases.add(KeptLease(1, ttl, script.now + ttl + 0.1, lambda: None))
    for count in range(1, keepalives + 1):
        if count % 4 == 1:  # before a long poll is overdue
            for call in list(script.core._route.target.watches.values()):
                script.core.cancel(call)
            watch(script)
        sent = keep_alive(script, 1)
        assert [attempt.kind for attempt in sent] == [RequestKind.COMMAND] * (count == keepalives)
        assert all(call.sent_at == script.now for call in script.core._route.target.pending.values())


def test_a_renewal_moves_by_half_its_interval_at_most(script):
    watch(script)
    script.core.leases.add(KeptLease(1, 5.6, script.now + 5.6, lambda: None))
    assert keep_alive(script, 1) == []


def test_a_discovery_that_is_nearly_due_leaves_with_a_keepalive(script):
    script.sent(after=5)
    watch(script)
    script.asked.clear()
    keep_alive(script, 1)
    assert script.asked == []
    keep_alive(script, 1)
    assert len(script.asked) == 1


# ---- the check of the other endpoints ------------------------------------------------------------------------------


def seconds_until_dispute(is_served):
    """Start a second cluster at the endpoint that is checked next, and return how soon the client notices."""
    script = Clusters().with_session()
    script.replace_cluster(B)
    began = script.now
    while not script.examined:
        assert script.now < began + 100
        script.submit(READ_ANYTHING if is_served else READ_ANYTHING._replace(kind=RequestKind.READ_HERE))
        script.response(script.next_attempt(), body=ok(None, 1))
        script.sent(after=1.0)
    outcome = script.get()
    script.sent(after=1.2)
    assert isinstance(outcome.error, Unavailable)
    return script.now - began


def test_a_client_that_a_leader_serves_checks_another_endpoint_once_a_minute():
    assert 60 <= seconds_until_dispute(is_served=True) < 63


def test_it_checks_every_ten_seconds_while_no_leader_serves_it():
    """Its stale reads may be going to a node that has become a stray."""
    assert seconds_until_dispute(is_served=False) < 13


def test_a_served_client_opens_few_connections(script):
    script.spare.clear()
    for _ in range(185):
        script.get()
        script.response(script.next_attempt(), body=ok(None, 1))
        script.sent(after=1.0)
    assert script.spare == [B, C]
