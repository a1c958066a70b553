"""Clients add little work to a busy leader and stay with it, but leave a frozen one as soon as ever."""

import pytest

from tests.unit.client.busy_leader import GET, PUT, WATCH, BusyLeader
from tests.unit.client.scripted_cluster import A, B, C, Script, ok
from zraft.client.core.routing import failover, patience
from zraft.client.core.routing.link import PING_AFTER_SECONDS, WATCH_SECONDS
from zraft.client.core.routing.patience import HALF_LIFE_SECONDS, MAX_PATIENCE_SECONDS, Patience
from zraft.protocol.kinds import RequestKind

CLIENTS = 6
ELECTION_SECONDS = 0.3
REQUESTS = {"get": GET, "put": PUT, "watch": WATCH}


def busy_leader(name, wait_seconds):
    """Return a leader that has been so busy for a while that each call waits this long."""
    node = BusyLeader(CLIENTS)
    node.limit(CLIENTS / wait_seconds)
    node.repeat(REQUESTS[name])
    node.run(15)
    return node


def frames_per_call(node):
    node.start_counting()
    node.run(12)
    discoveries = node.received[A, RequestKind.ENDPOINTS]  # an idle node gets as many
    return (node.frames - discoveries) / max(len(node.ended), 1)


@pytest.fixture
def impatient(monkeypatch):
    monkeypatch.setattr(patience, "MAX_PATIENCE_SECONDS", 0.0)


# ---- a busy leader -------------------------------------------------------------------------------------------------

LOADS = [("get", 0.15), ("get", 0.6), ("get", 1.5), ("put", 0.15), ("put", 0.6), ("watch", 1.2), ("watch", 2.0)]


@pytest.mark.parametrize(("name", "wait_seconds"), LOADS)
def test_a_busy_leader_gets_hardly_more_frames_than_calls_and_keeps_its_clients(name, wait_seconds):
    node = busy_leader(name, wait_seconds)
    assert frames_per_call(node) < 1.1
    assert not node.searches


@pytest.mark.parametrize(("name", "wait_seconds"), [("get", 0.15), ("put", 0.3), ("watch", 1.2)])
def test_without_patience_it_gets_far_more(impatient, name, wait_seconds):
    assert frames_per_call(busy_leader(name, wait_seconds)) > 1.25


@pytest.mark.parametrize(("stay_seconds", "leaves"), [(failover.SILENT_LEADER_SECONDS, False), (0.0, True)])
def test_clients_stay_with_a_leader_that_becomes_busy_at_once(monkeypatch, stay_seconds, leaves):
    monkeypatch.setattr(failover, "SILENT_LEADER_SECONDS", stay_seconds)
    assert bool(busy_leader("get", 1.0).searches) == leaves


@pytest.mark.parametrize(("limit", "is_retried"), [(MAX_PATIENCE_SECONDS, False), (0.0, True)])
def test_a_watch_that_ends_late_is_not_lost_if_earlier_ones_were_late_too(monkeypatch, limit, is_retried):
    """The frontend responds to pings at once, while the applier falls behind."""
    monkeypatch.setattr(patience, "MAX_PATIENCE_SECONDS", limit)
    node = BusyLeader(1)
    node.watch_seconds = WATCH_SECONDS + 0.9
    node.repeat(WATCH)
    node.run(1)
    node.watch_seconds = WATCH_SECONDS + 2.2
    node.run(30)
    assert bool(node.searches) == is_retried


# ---- a frozen leader -----------------------------------------------------------------------------------------------


def seconds_to_leave(node):
    """Freeze the leader, and return when the last client has turned to its successor."""
    began = node.now
    node.fail_over(ELECTION_SECONDS)
    while any(core._route.target.endpoint != B for core in node.cores):
        assert node.now < began + 20
        node.run(0.01)
    return node.now - began


BOUNDS = {"get": 0.45, "put": 0.45, "watch": 1.35}


@pytest.mark.parametrize(("name", "wait_seconds"), LOADS)
def test_patient_clients_leave_a_frozen_leader_within_the_published_time(name, wait_seconds):
    assert seconds_to_leave(busy_leader(name, wait_seconds)) < BOUNDS[name]


@pytest.mark.parametrize(("name", "wait_seconds"), [("get", 0.3), ("watch", 1.1)])
@pytest.mark.parametrize("waits_for_ping", [False, True])
def test_they_are_in_time_because_they_ask_the_followers_before_they_ping(
    monkeypatch, name, wait_seconds, waits_for_ping
):
    if waits_for_ping:
        monkeypatch.setattr("zraft.client.core.routing.leader_probe.SILENT_AFTER_PING_SECONDS", 100)
    node = busy_leader(name, wait_seconds)
    node.probes.clear()  # from before the clients had learned the delay
    assert (seconds_to_leave(node) > BOUNDS[name]) == waits_for_ping


@pytest.fixture
def script():
    script = Script()
    script.members = {A: [A, B, C]}
    script.with_session().sent()
    return script


def test_a_client_searches_in_the_end_if_no_node_reports_that_it_leads(script):
    script.get()
    script.sent()
    assert (script.sent(after=1.39), script.pings) == ([], 2)
    assert [attempt.endpoint for attempt in script.sent(after=0.02)] == [B]


def test_a_stale_read_does_not_wait_for_a_silent_leader(script):
    script.get()
    script.sent(after=0.45)
    script.submit(GET._replace(kind=RequestKind.READ_HERE))
    assert (B, RequestKind.READ_HERE) in [(attempt.endpoint, attempt.kind) for attempt in script.sent(after=0.4)]


# ---- recovery ------------------------------------------------------------------------------------------------------


def test_fast_responses_restore_the_fixed_timers():
    node = busy_leader("get", 1.0)
    node.limit(1000)
    node.run(1)
    node.start_counting()
    node.hang(1)
    node.run(PING_AFTER_SECONDS + 0.03)
    assert node.received[A, RequestKind.PING] == CLIENTS


def test_patience_is_limited_and_fades_without_responses():
    learned = Patience()
    learned.on_delay(60.0, 100.0)
    assert learned.seconds_at(100.0) == MAX_PATIENCE_SECONDS
    assert learned.seconds_at(100.0 + HALF_LIFE_SECONDS) == MAX_PATIENCE_SECONDS / 2
    assert learned.seconds_at(100.0 + 8 * HALF_LIFE_SECONDS) == 0


@pytest.mark.parametrize(("endpoint", "seconds", "is_patient"), [(B, 0.3, True), (B, 1.2, False), (A, 1.2, True)])
def test_a_slow_follower_gains_patience_but_one_that_has_stalled_does_not(endpoint, seconds, is_patient):
    script = Script().with_session()
    link = script.core._route.link(endpoint)
    link.on_round_trip(0.001)
    script.submit(GET, endpoint=endpoint)
    attempt = script.next_attempt()
    script.sent(after=seconds)
    script.response(attempt, body=ok(None, 1))
    assert bool(link.patience_seconds) == is_patient
