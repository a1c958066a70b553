"""A revocation that the client meets only in handshakes ends its endless waits. Nothing else does."""

from math import inf

import pytest

from tests.unit.client.scripted_cluster import NOT_LEADER, A, B, C, Script, ok
from zraft.client import requests
from zraft.client.core.core import OPEN_SECONDS
from zraft.client.core.routing.route import REVOKED, REVOKED_SECONDS
from zraft.errors import OutcomeUnknown, PermissionDenied
from zraft.protocol.rejections import Reason, reason_of
from zraft.protocol.wire.clients import LEADER_ONLY

TUNNEL = "tcp://127.0.0.1:9000"
ENOUGH = REVOKED_SECONDS + 3


def watching(*endpoints):
    """Return a client that has worked, and knows the three members, and the outcome of its watch."""
    script = Script(*endpoints)
    script.members = dict.fromkeys(endpoints, [A, B, C])
    script.with_session()
    script.sent(after=0.1)
    return script, script.submit(requests.watch(0, b"k", None), inf)


@pytest.mark.parametrize(
    ("endpoints", "rejecting"),
    [((A, B, C), {A, B, C}), ((A, B, C), {B, C}), ((A,), {B, C}), ((TUNNEL,), {TUNNEL})],
    ids=["all", "most", "discovered nodes", "behind a tunnel"],
)
def test_a_watch_ends_once_most_nodes_within_reach_have_rejected_it_for_a_while(endpoints, rejecting):
    script, watch = watching(*endpoints)
    script.down, script.rejecting = {A, B, C}, rejecting
    script.sent(after=REVOKED_SECONDS)
    assert not watch.times
    script.sent(after=3)
    assert (watch.times, type(watch.error), reason_of(watch.error)) == (1, PermissionDenied, Reason.CREDENTIALS_UNKNOWN)
    assert REVOKED in str(watch.error)
    script.sent(after=OPEN_SECONDS)
    assert not script.core._outbox.is_waiting(), "the search for a leader would go on"


@pytest.mark.parametrize(
    ("endpoints", "rejecting"),
    [((A, B, C), set()), ((A, B, C), {A}), ((A, B), {A}), ((A,), {A}), ((TUNNEL,), {B}), ((TUNNEL,), set())],
    ids=["an outage", "one outdated node", "one of two", "the only endpoint", "a discovered node", "a closed tunnel"],
)
def test_a_watch_outlasts_an_outage_with_a_minority_that_rejects_it(endpoints, rejecting):
    script, watch = watching(*endpoints)
    script.down, script.rejecting = {A, B, C, TUNNEL}, rejecting
    script.sent(after=2 * ENOUGH)
    assert not watch.times


def test_a_discovered_node_that_has_worked_counts_while_it_is_down():
    script, watch = watching(TUNNEL)
    script.sign_of_life(B)
    script.down, script.rejecting = {A, B, C}, {TUNNEL}
    script.sent(after=2 * ENOUGH)
    assert not watch.times


@pytest.mark.parametrize("leads_later", [False, True])
def test_members_behind_a_firewall_do_not_count_while_requests_are_forwarded(leads_later):
    script = Script(A)
    script.members, script.down = {A: [A, B, C]}, {B, C}
    script.get()
    while not (attempt := script.next_attempt()).is_forwarded:
        script.response(attempt, NOT_LEADER, B.encode())
    script.response(attempt, body=ok(None, 1))
    if leads_later:
        script.response([each for each in script.leader_probes if each.endpoint == A][-1], body=LEADER_ONLY)
    watch = script.submit(requests.watch(0, b"k", None), inf)
    script.rejecting = {A}
    script.sent(after=ENOUGH)
    assert watch.times == (not leads_later)


def test_the_time_without_calls_does_not_count():
    script, watch = watching(A, B, C)
    script.core.cancel(watch.call)
    script.rejecting = {A, B, C}
    for _ in range(3):
        read = script.get(timeout=4)
        script.sent(after=4.1)
        assert reason_of(read.error) is Reason.OTHER
        script.now += 60


@pytest.mark.parametrize("interruption", ["frame", "handshake", "outage"])
def test_only_uninterrupted_rejections_count(interruption):
    """A load balancer can choose the one node with an outdated access list again and again."""
    script, watch = watching(TUNNEL)
    script.down = {A, B, C, TUNNEL}
    for _ in range(3):
        script.rejecting = {TUNNEL}
        script.sent(after=REVOKED_SECONDS - 1)
        script.rejecting = set()
        if interruption == "frame":
            script.sign_of_life(TUNNEL)
        elif interruption == "handshake":
            script.core.on_writable(TUNNEL, script.now)
        else:
            script.sent(after=2)
    assert not watch.times


@pytest.mark.slow
def test_credentials_that_have_never_worked_may_still_reach_the_nodes():
    script = Script()
    script.rejecting = {A, B, C}
    watch = script.submit(requests.watch(0, b"k", None), inf)
    script.sent(after=2 * ENOUGH)
    assert not watch.times and not script.core._route.is_revoked()


def test_a_timeout_behind_a_tunnel_reports_the_revocation():
    script, _ = watching(TUNNEL)
    script.down, script.rejecting = {A, B, C}, {TUNNEL}
    early, late = script.get(timeout=5), script.get(timeout=2 * ENOUGH)
    script.sent(after=ENOUGH)
    assert not late.times, "its caller has chosen how long to wait"
    script.sent(after=ENOUGH + 1)
    assert (reason_of(early.error), reason_of(late.error)) == (Reason.OTHER, Reason.CREDENTIALS_REVOKED)


def reconnecting():
    """Return a client behind a tunnel that has replaced its silent connection, and the outcome of its watch."""
    script, watch = watching(TUNNEL)
    script.down = {A, B, C}
    script.dropped.clear()
    end = script.now + 10
    while TUNNEL not in script.dropped:
        assert script.now < end
        script.sent(after=0.1)
    script.dropped.clear()
    return script, watch


def test_a_reconnection_does_not_delay_the_revocation():
    script, watch = reconnecting()
    script.rejecting = {TUNNEL}
    script.sent(after=ENOUGH)
    assert type(watch.error) is PermissionDenied
    assert TUNNEL not in script.dropped


def test_reconnections_resume_after_the_rejections():
    """A load balancer can choose a node with an outdated access list, and then a frozen one."""
    script, _ = reconnecting()
    script.rejecting = {TUNNEL}
    script.sent(after=3)
    script.dropped.clear()
    script.down, script.rejecting = {A, B, C, TUNNEL}, set()
    script.sent(after=6)
    assert TUNNEL in script.dropped


def test_an_earlier_lack_of_a_leader_does_not_delay_the_revocation():
    script, _ = watching(TUNNEL)
    script.down = {A, B, C}
    script.response(script.next_attempt(), NOT_LEADER)
    script.rejecting = {TUNNEL}
    script.sent(after=ENOUGH)
    assert TUNNEL not in script.dropped


def test_a_write_that_was_sent_stays_in_doubt():
    script, _ = watching(A, B, C)
    write = script.set(timeout=inf)
    script.sent()
    script.rejecting = {A, B, C}
    script.sent(after=ENOUGH)
    assert type(write.error) is OutcomeUnknown
