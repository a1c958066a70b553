"""Member discovery: when the client requests endpoints, and which ones it keeps, drops or tries last."""

import json
from functools import partial

import pytest

from tests.unit.client.scripted_cluster import NOT_LEADER, A, B, C, Script, ok
from zraft.client import requests
from zraft.client.core.cluster.discovery import (
    ASK_AGAIN_SECONDS,
    ASK_EVERY_SECONDS,
    ASK_IN_SEARCH_SECONDS,
)
from zraft.client.core.routing.link import PING_AFTER_SECONDS, SEND_RETRY_SECONDS, SILENT_AFTER_PING_SECONDS
from zraft.client.core.routing.route import LAST_RESORT_SECONDS, MAX_HOLD_SECONDS, MAX_LINKS
from zraft.errors import Unavailable
from zraft.protocol.kinds import RequestKind
from zraft.protocol.wire.clients import ResponseStatus

D, E, F = (f"tcp://127.0.0.1:{port}" for port in (7104, 7105, 7106))
OLD, NEW = [A, B, C], [D, E, F]


def read_from(script, endpoint):
    """Complete a read at the leader `endpoint`, with all other nodes redirecting to it."""
    outcome = script.get()
    for _ in range(10):
        attempt = script.next_attempt()
        if attempt.endpoint == endpoint:
            script.response(attempt, body=ok(None, 1))
            script.sent()
            assert outcome.times == 1
            return
        script.response(attempt, NOT_LEADER, endpoint.encode())
    raise AssertionError("it was not found")


def with_members(*members, endpoints=()):
    """Return a client that has discovered these members from the first of them."""
    script = Script(*endpoints)
    script.members[members[0]] = list(members)
    read_from(script, members[0])
    script.sent()
    assert script.core.endpoints == list(dict.fromkeys([*(endpoints or (A, B, C)), *members]))
    return script


def test_an_unused_client_sends_no_discovery_request():
    script = Script()
    script.sent(after=60.0)
    assert script.asked == [] and script.core.next_wakeup(script.now) is None


def test_discovery_queries_the_first_node_reached_and_then_the_leader():
    script = Script()
    read_from(script, B)
    assert script.asked == [A, B]


def test_discovery_queries_the_leader_periodically_and_after_an_election():
    script = with_members(A, B, C)
    assert script.asked == [A]
    for _ in range(4):
        read_from(script, A)
        script.sent(after=ASK_EVERY_SECONDS / 4 + 0.001)
    assert script.asked == [A, A]
    read_from(script, B)
    assert script.asked == [A, A, B]


def test_an_idle_client_queries_all_members_in_turn():
    """Any single node might have been removed, and would keep reporting a stale membership."""
    script = with_members(A, B, C)
    script.members |= {B: OLD, C: OLD}
    script.sent(after=6 * ASK_EVERY_SECONDS + 0.5)
    assert script.asked == [A, B, C, A, B, C, A]


def test_an_empty_discovery_response_is_retried_soon():
    script = Script(D)
    read_from(script, D)
    assert script.asked == [D] and script.core.endpoints == [D]
    script.members[D] = [*OLD, D]
    script.sent(after=ASK_AGAIN_SECONDS)
    assert script.asked == [D, D] and script.core.endpoints == [D, *OLD]


def test_the_leader_can_remove_endpoints():
    script = with_members(*NEW)
    assert set(script.dropped) == set(OLD)
    script.get()
    asked = []
    for _ in range(6):
        attempt = script.next_attempt()
        asked.append(attempt.endpoint)
        script.response(attempt, NOT_LEADER)
    assert asked == [D, E, F, D, E, F], "the old ones are not asked while the new ones live"


def test_links_that_are_not_needed_are_dropped_once():
    script = with_members(A, B, C)
    script.members[A] = [A, B, D]
    script.get()
    script.response(script.next_attempt(), body=ok(None, 1))
    script.sent(after=ASK_EVERY_SECONDS + 0.01)
    script.sent()
    assert script.dropped == [C]
    assert script.core.endpoints == [A, B, C, D], "configured endpoints are kept"
    script.members[A] = [A, B]
    script.get()
    script.response(script.next_attempt(), body=ok(None, 1))
    script.sent(after=ASK_EVERY_SECONDS + 0.01)
    script.sent()
    assert script.core.endpoints == [A, B, C] and script.dropped.count(D) == 1


def test_other_nodes_can_only_add_endpoints():
    """A removed or partitioned node reports a stale membership."""
    script = with_members(*NEW)
    script.members |= {E: OLD, F: OLD}
    script.dropped.clear()
    script.sent(after=2 * ASK_EVERY_SECONDS + 0.1)
    assert script.asked[-2:] == [E, F]
    assert script.dropped == []
    script.get()
    attempt = script.next_attempt()
    assert attempt.endpoint == D
    script.response(attempt, NOT_LEADER)
    assert script.next_attempt().endpoint == E


def test_a_response_superseded_by_the_leader_is_ignored():
    script = with_members(*OLD)
    script.held = []
    read_from(script, B)
    read_from(script, C)
    (first, second) = script.held
    script.members = {B: [A, B], C: [C, D]}
    script.answer_endpoints(*second)
    script.answer_endpoints(*first)
    script.sent()
    assert script.dropped == [A], "B had a pending request at that time"
    assert script.core.endpoints == [*OLD, D]


def test_a_slow_discovery_response_still_adds_members_during_a_search():
    """All known nodes were removed, and only a high-latency one knows their replacement."""
    script = with_members(A, B, endpoints=(A, B))
    script.members = {B: [D]}
    script.held = []
    outcome = script.get(timeout=60.0)
    late = []
    end = script.now + 5.0
    while not outcome.times and script.now < end:
        for attempt in script.sent(after=0.005):
            if attempt.endpoint == D:
                script.response(attempt, body=ok(None, 1))
            else:
                delay = 0.5 if attempt.endpoint == B else 0.0
                late.append((script.now + delay, partial(script.response, attempt, NOT_LEADER)))
        for endpoint, number in script.held:
            delay = 0.5 if endpoint == B else 0.0
            late.append((script.now + delay, partial(script.answer_endpoints, endpoint, number)))
        script.held.clear()
        due = [item for item in late if item[0] <= script.now]
        late = [item for item in late if item[0] > script.now]
        for _, answer in due:
            answer()
    assert outcome.times == 1 and outcome.error is None


def test_a_late_redirect_still_adds_a_member():
    """Only A knows the leader, but it knows no members, and its latency exceeds the ping timeout."""
    script = Script(A, B)
    outcome = script.get(timeout=60.0)
    late = []
    end = script.now + 5.0
    while not outcome.times and script.now < end:
        for attempt in script.sent(after=0.005):
            if attempt.endpoint == D:
                script.response(attempt, body=ok(None, 1))
            elif attempt.endpoint == B:
                script.response(attempt, NOT_LEADER)
            else:
                late.append((script.now + PING_AFTER_SECONDS + SILENT_AFTER_PING_SECONDS + 0.1, attempt))
        while late and late[0][0] <= script.now:
            script.response(late.pop(0)[1], NOT_LEADER, D.encode())
    assert outcome.times == 1 and outcome.error is None


def test_the_leader_is_kept_if_it_advertises_a_different_address():
    """Behind a proxy, the advertised addresses are unreachable for the client."""
    script = Script(A)
    script.members[A] = list(NEW)
    script.down = set(NEW)
    for _ in range(3):
        script.get()
        attempt = script.next_attempt()
        assert attempt.endpoint == A
        script.response(attempt, body=ok(None, 1))
        script.sent(after=ASK_EVERY_SECONDS)
    assert A not in script.dropped and A in script.core._route.links


def test_a_former_leader_cannot_remove_endpoints():
    script = with_members(*OLD)
    read_from(script, A)
    script.members = {endpoint: [endpoint] for endpoint in OLD}
    script.get()
    for _ in range(12):
        script.response(script.next_attempt(), NOT_LEADER)
    script.sent()
    assert len(script.asked) > 1 and script.dropped == []


def test_a_link_stays_open_until_its_pending_response_arrives():
    script = with_members(*OLD)
    status = script.submit(requests.status(), timeout=30.0, endpoint=B)
    (asked,) = script.sent()
    script.members[A] = [A, C]
    for _ in range(2):
        script.get()
        (attempt,) = script.sent()
        script.response(attempt, body=ok(None, 1))
        for _ in range(11):
            script.sign_of_life(B)
            script.sent(after=ASK_EVERY_SECONDS / 10)
        if status.times == 0:
            assert B not in script.dropped
            script.response(asked, body=b"{}")
            assert status.value == {}
    assert B in script.dropped


def test_a_late_frame_from_a_dropped_node_is_ignored():
    script = with_members(D, E, endpoints=(D,))
    script.members[D] = [D, F]
    script.get()
    script.response(script.next_attempt(), body=ok(None, 1))
    script.sent(after=ASK_EVERY_SECONDS + 0.01)
    script.sent()
    assert script.dropped == [E]
    script.frontend_id[E] = 5
    script.sign_of_life(E)
    script.core.on_writable(E, script.now)
    assert script.core.endpoints == [D, F]


def test_a_client_survives_the_replacement_of_all_configured_nodes():
    """The nodes, including the leader, are replaced one by one, both under load and while the client is idle."""
    for idle in (False, True):
        script = with_members(*OLD)
        members = list(OLD)
        for old, new in zip(OLD, NEW, strict=True):
            members = [*members[1:], new]
            script.members = {endpoint: list(members) for endpoint in members}
            script.down.discard(new)
            if idle:
                script.sent(after=4 * ASK_EVERY_SECONDS)
                script.down.add(old)
            else:
                script.down.add(old)
                read_from(script, members[0])
        assert script.down == set(OLD)
        script.asked.clear()
        outcome = script.get(timeout=1.0)
        attempt = script.next_attempt()
        assert attempt.endpoint in NEW
        script.response(attempt, body=ok(None, 1))
        assert outcome.error is None and outcome.times == 1


def test_a_client_finds_the_new_members_soon_when_all_nodes_are_replaced_at_once():
    """The old nodes keep running and know their replacements, but not the leader."""
    script = with_members(*OLD)
    script.members = {endpoint: list(NEW) for endpoint in (*OLD, *NEW)}
    script.asked.clear()
    outcome = script.get()
    start = script.now
    while not outcome.times:
        attempt = script.next_attempt()
        if attempt.endpoint in NEW:
            script.response(attempt, body=ok(None, 1))
        else:
            script.response(attempt, NOT_LEADER)
        assert script.now < start + 2 * (MAX_HOLD_SECONDS + ASK_IN_SEARCH_SECONDS)


@pytest.mark.thorough
def test_an_idle_client_survives_more_replacements_than_the_link_limit():
    script = with_members(*OLD)
    members = list(OLD)
    for port in range(8000, 8000 + 2 * MAX_LINKS):
        members = [*members[1:], f"tcp://127.0.0.1:{port}"]
        script.members = {endpoint: list(members) for endpoint in members}
        script.down = set(script.core.endpoints) - set(members)
        script.sent(after=(MAX_LINKS + 3) * ASK_AGAIN_SECONDS + 4 * ASK_EVERY_SECONDS)
        assert len(script.core._route.links) <= MAX_LINKS + len(OLD)
    assert set(members) <= set(script.core.endpoints)
    script.get()
    assert script.next_attempt(within=(MAX_LINKS + 3) * SEND_RETRY_SECONDS).endpoint in members


def test_a_redirect_is_followed_at_the_link_limit():
    script = with_members(A, B, C, *(f"tcp://10.0.0.1:{port}" for port in range(1, MAX_LINKS - 2)))
    script.get()
    script.response(script.next_attempt(), NOT_LEADER, D.encode())
    assert script.next_attempt().endpoint == D


def test_discovery_falls_back_to_the_configured_endpoints():
    """The client missed two membership changes: back to the configured nodes, and then to new ones."""
    G = "tcp://127.0.0.1:7107"
    for known_are_gone in (True, False):
        script = with_members(*NEW)
        script.down = {G, *(NEW if known_are_gone else ())}
        script.members = {C: [G]} if known_are_gone else {C: [G], **{endpoint: list(NEW) for endpoint in NEW}}
        outcome = script.get(timeout=60.0)
        end = script.now + 2 * LAST_RESORT_SECONDS
        script.down.discard(G)
        while not outcome.times and script.now < end:
            for attempt in script.sent(after=0.001):
                if attempt.endpoint == G:
                    script.response(attempt, body=ok(None, 1))
                else:
                    script.response(attempt, NOT_LEADER)
        assert outcome.times == 1 and outcome.error is None


def test_discovery_is_rate_limited_while_there_is_no_leader():
    script = with_members(*OLD)
    script.asked.clear()
    script.get(timeout=60.0)
    end = script.now + 2.0
    while script.now < end:
        for attempt in script.sent(after=0.001):
            script.response(attempt, NOT_LEADER)
    assert 2.0 / (ASK_IN_SEARCH_SECONDS + MAX_HOLD_SECONDS) - 1 <= len(script.asked) <= 2.0 / ASK_IN_SEARCH_SECONDS + 1
    assert set(script.asked) == set(OLD)


def test_given_endpoints_are_the_last_resort():
    script = with_members(*NEW)
    script.down = set(NEW)
    script.get()
    assert script.next_attempt(within=len(NEW) * SEND_RETRY_SECONDS + MAX_HOLD_SECONDS).endpoint in OLD


def test_a_long_search_also_tries_the_configured_endpoints():
    script = with_members(*NEW)
    script.get(timeout=60.0)
    asked = {}
    start = script.now
    while script.now < start + 2 * LAST_RESORT_SECONDS:
        for attempt in script.sent(after=0.001):
            asked.setdefault(attempt.endpoint, script.now - start)
            script.response(attempt, NOT_LEADER)
    assert set(asked) == {*OLD, *NEW}
    assert all((asked[endpoint] >= LAST_RESORT_SECONDS * 0.99) == (endpoint in OLD) for endpoint in asked)


def test_dead_given_endpoints_do_not_slow_a_search():
    """There is temporarily no leader, and the configured endpoints are permanently down."""
    script = with_members(*NEW)
    script.down = set(OLD)
    script.get(timeout=60.0)
    end = script.now + 0.5
    asked = 0
    while script.now < end:
        for attempt in script.sent(after=0.001):
            asked += 1
            script.response(attempt, NOT_LEADER)
    assert asked >= 3 * 0.5 / (MAX_HOLD_SECONDS + 0.01)
    assert script.core.blocked_endpoints() == []


def test_discovery_moves_on_from_an_unreachable_node():
    script = with_members(A, B, C)
    script.down = {B}
    script.sent(after=ASK_EVERY_SECONDS + ASK_AGAIN_SECONDS + 0.01)
    assert script.asked == [A, C]


def test_an_idle_client_rarely_wakes_while_all_nodes_are_down():
    script = with_members(A, B, C)
    script.down = {A, B, C}
    iterations = 0
    run_once = script._run_once

    def counted():
        nonlocal iterations
        iterations += 1
        return run_once()

    script._run_once = counted
    script.sent(after=120.0)
    assert iterations < 4 * 120 / ASK_AGAIN_SECONDS


@pytest.mark.parametrize(
    "body", [b"", b"{", b"{}", b"[1]", b'["ipc:///x", "n2", "tcp://*:1"]', b"[" * 100_000], ids=lambda body: body[:9]
)
def test_malformed_discovery_responses_are_ignored(body):
    script = Script()
    script.members_answer = (ResponseStatus.OK, body)
    read_from(script, A)
    assert script.core.endpoints == OLD and script.dropped == []


def test_a_node_without_discovery_support_is_tolerated():
    script = Script()
    script.members_answer = (ResponseStatus.INVALID, b"no request of kind 10 in this version")
    read_from(script, A)
    assert script.core.endpoints == OLD
    script.sent(after=5 * ASK_EVERY_SECONDS)
    assert len(script.asked) < 40


def test_the_number_of_links_is_bounded():
    script = Script()
    script.members[A] = [f"tcp://10.0.0.1:{port}" for port in range(1, 10_000)]
    read_from(script, A)
    assert len(script.core.endpoints) <= MAX_LINKS + 3


def test_a_closed_client_stops_discovery():
    script = with_members(A, B, C)
    closed = []
    script.core.close(script.now + 0.1, lambda: closed.append(True))
    asked = len(script.asked)
    script.sent(after=60.0)
    script.now += 60.0
    script.sent()
    assert closed == [True] and len(script.asked) == asked
    assert script.core.next_wakeup(script.now) is None


# ---- requests pinned to one node ---------------------------------------------------------------------------------


def test_a_pinned_request_does_not_make_its_endpoint_a_member():
    """A node that is about to be added must receive no other requests."""
    script = with_members(A, B, C)
    script.submit(requests.status(), timeout=0.5, endpoint=D)
    (attempt,) = script.sent()
    assert (attempt.endpoint, attempt.kind) == (D, RequestKind.STATUS)
    script.response(attempt, body=b"{}")
    script.get()
    endpoints = []
    for _ in range(7):
        attempt = script.next_attempt()
        endpoints.append(attempt.endpoint)
        script.response(attempt, NOT_LEADER)
    assert D not in endpoints
    assert script.core.endpoints == OLD


def test_a_pinned_endpoint_is_not_used_even_when_all_members_are_down():
    script = Script()
    script.down = set(OLD)
    script.submit(requests.status(), endpoint=D)
    script.get()
    script.sent()
    script.core.on_writable(D, script.now)
    assert [attempt.kind for attempt in script.sent(after=0.1) if attempt.endpoint == D] == []


def test_a_change_of_members_goes_to_the_leader_and_is_not_repeated():
    script = Script()
    outcome = script.submit(requests.remove_member("n2"))
    (attempt,) = script.sent()
    assert (attempt.kind, json.loads(attempt.body)) == (RequestKind.MEMBERS, {"op": "remove", "id": "n2"})
    script.response(attempt, NOT_LEADER, B.encode())
    (attempt,) = script.sent()
    assert attempt.endpoint == B
    script.response(attempt, body=b'{"index": 17}')
    assert outcome.value == 17

    outcome = script.submit(requests.remove_member("n2"), timeout=2.0)
    assert [attempt.endpoint for attempt in script.sent()] == [B]
    script.down = {B}
    assert script.sent(after=2.1) == [], "no other node is asked"
    assert "may have been applied" in str(outcome.error)

    script = Script()
    outcome = script.submit(requests.remove_member("n2"), timeout=1.0)
    script.down = set(OLD)
    script.sent(after=1.1)
    assert isinstance(outcome.error, Unavailable) and "not applied" in str(outcome.error)
