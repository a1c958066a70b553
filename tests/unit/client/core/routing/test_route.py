"""Finding and tracking the leader: redirects, backoff, failed links and frontend restarts."""

import pytest

from tests.unit.client.scripted_cluster import BUSY, NOT_LEADER, UNKNOWN, A, B, C, Script, ok
from tests.wording import mentions
from zraft.client import requests
from zraft.client.core.routing.failover import SILENT_LEADER_SECONDS
from zraft.client.core.routing.link import (
    DEAD_SECONDS,
    PING_AFTER_SECONDS,
    SEND_RETRY_SECONDS,
    SILENT_AFTER_PING_SECONDS,
)
from zraft.client.core.routing.question import REPEAT_AFTER_SECONDS
from zraft.client.core.routing.route import BUSY_SECONDS, MAX_HOLD_SECONDS, MIN_HOLD_SECONDS
from zraft.errors import Unavailable
from zraft.protocol.kinds import RequestKind
from zraft.protocol.rejections import CATCHING_UP, NO_RECENT_STATE, Reason, reason_of

D = "tcp://127.0.0.1:7199"


def test_a_redirect_is_followed_at_once_and_remembered(script):
    outcome = script.set()
    (first,) = script.sent()
    script.response(first, NOT_LEADER, B.encode())
    (second,) = script.sent()
    assert (second.endpoint, second.body) == (B, first.body)
    script.response(second, body=ok(2))
    assert outcome.value == 2
    script.get()
    assert script.sent()[0].endpoint == B


def test_a_redirect_may_name_an_endpoint_that_was_not_known():
    script = Script()
    script.get()
    script.response(script.sent()[0], NOT_LEADER, D.encode())
    assert script.sent()[0].endpoint == D
    assert script.core.endpoints == [A, B, C, D]


def test_a_redirect_to_an_invalid_endpoint_is_ignored():
    for hint in (b"n2", b"ipc:///tmp/x", b"tcp://*:7101", b"tcp://host:99999", b"\xff\xfe"):
        script = Script()
        script.get()
        script.response(script.sent()[0], NOT_LEADER, hint)
        assert script.sent()[0].endpoint == B
        assert script.core.endpoints == [A, B, C]


def test_a_redirected_window_is_resent_once_and_in_order(script):
    for _ in range(20):
        script.set()
    attempts = script.sent()
    script.reply_all([(attempt, NOT_LEADER, C.encode()) for attempt in attempts])
    again = script.sent()
    assert {attempt.endpoint for attempt in again} == {C}
    assert [attempt.body for attempt in again] == [attempt.body for attempt in attempts]


def test_without_a_leader_all_nodes_are_tried_between_backoffs():
    script = Script()
    outcome = script.get()
    for _ in range(3):
        for endpoint in (A, B, C):
            (attempt,) = script.sent()
            assert attempt.endpoint == endpoint
            script.response(attempt, NOT_LEADER)
        assert script.sent(after=MIN_HOLD_SECONDS * 0.99) == []
        script.now += MAX_HOLD_SECONDS - MIN_HOLD_SECONDS * 0.99
    (attempt,) = script.sent()
    script.response(attempt, body=ok(None, 1))
    assert outcome.times == 1


def test_a_redirect_loop_is_rate_limited():
    script = Script()
    script.get()
    asked = 0
    until = script.now + 1.0
    while script.now < until:
        for attempt in script.sent(after=0.005):
            asked += 1
            script.response(attempt, NOT_LEADER, (B if attempt.endpoint == A else A).encode())
    assert 20 <= asked <= 2 * 1.0 / MIN_HOLD_SECONDS


def test_a_leadership_that_returns_is_followed_at_once(script):
    for here, there in ((A, B), (B, A), (A, B)):
        script.get()
        (attempt,) = script.sent()
        assert attempt.endpoint == here
        script.response(attempt, NOT_LEADER, there.encode())
        (attempt,) = script.sent()  # each success clears the set of tried nodes
        script.response(attempt, body=ok(None, 1))


def test_the_error_names_a_leader_that_only_the_client_cannot_reach(script):
    """The problem is in the client's network, not in the cluster."""
    script.down.add(A)
    outcome = script.get(timeout=0.5)
    while not outcome.times:
        for attempt in script.sent(after=0.01):
            script.response(attempt, NOT_LEADER, A.encode())
    assert mentions(str(outcome.error), f"{A} ... cannot ... reach")


def test_a_busy_node_is_retried_after_a_backoff():
    for status in (BUSY, UNKNOWN):
        script = Script().with_session()
        script.set()
        (attempt,) = script.sent()
        script.response(attempt, status)
        assert script.sent(after=MIN_HOLD_SECONDS * 0.99) == []
        (again,) = script.sent(after=MAX_HOLD_SECONDS)
        assert (again.endpoint, again.body) == (A, attempt.body)


def test_the_client_fails_over_from_a_permanently_busy_node():
    """It does so even if another node redirects to the busy one, but not before `BUSY_SECONDS`."""
    for status in (BUSY, UNKNOWN):
        for b_says in (b"", A.encode()):
            script = Script()
            outcome = script.get(timeout=10.0)
            start = script.now
            while not outcome.times:
                attempt = script.next_attempt()
                assert (attempt.endpoint == A) >= (script.now < start + BUSY_SECONDS)
                assert script.now < start + BUSY_SECONDS + 4 * MAX_HOLD_SECONDS
                if attempt.endpoint == A:
                    script.response(attempt, status)
                elif attempt.endpoint == B:
                    script.response(attempt, NOT_LEADER, b_says)
                else:
                    script.response(attempt, body=ok(None, 1))


def test_a_leader_that_is_busy_for_long_is_left_and_found_again(script):
    outcome = script.set(timeout=10.0)
    start = script.now
    asked = 0
    while not outcome.times:
        attempt = script.next_attempt()
        asked += 1
        if attempt.endpoint != A:
            script.response(attempt, NOT_LEADER, A.encode())
        elif script.now < start + 3 * BUSY_SECONDS:
            script.response(attempt, BUSY)
        else:
            script.response(attempt, body=ok(2))
    assert outcome.value == 2 and script.now < start + 3 * BUSY_SECONDS + 2 * MAX_HOLD_SECONDS
    assert asked < 3 * 3 * BUSY_SECONDS / MIN_HOLD_SECONDS


def test_a_late_refusal_of_another_node_does_not_change_the_target(script):
    script.get()
    script.get()
    first, second = script.sent()
    script.response(first, NOT_LEADER, B.encode())
    (moved,) = script.sent()
    script.response(moved, body=ok(None, 1))
    script.response(second, NOT_LEADER, C.encode())  # older than B's response
    assert [attempt.endpoint for attempt in script.sent()] == [B]


def test_a_first_connection_that_is_slow_is_overtaken_by_the_next_endpoint():
    script = Script()
    script.down = {A}
    script.get()
    assert script.sent(after=SEND_RETRY_SECONDS * 0.9) == []
    assert [attempt.endpoint for attempt in script.sent(after=SEND_RETRY_SECONDS * 0.2)] == [B]


def test_the_first_endpoint_that_connects_is_asked():
    script = Script()
    script.down = {A, B, C}
    script.get()
    assert script.sent(after=SEND_RETRY_SECONDS * 1.5) == []
    assert set(script.core.blocked_endpoints()) == {A, B, C}
    script.down = {B, C}
    script.core.on_writable(A, script.now)
    assert script.next_attempt().endpoint == A


def test_unreachable_nodes_are_retried_with_backoff_until_the_deadline():
    script = Script()
    script.down = {A, B, C}
    outcome = script.set(timeout=2.0)
    attempts = 0
    run_once = script._run_once

    def counted():
        nonlocal attempts
        attempts += 1
        return run_once()

    script._run_once = counted
    script.sent(after=1.9)
    assert 20 < attempts < 400
    assert outcome.times == 0
    script.sent(after=0.2)
    assert isinstance(outcome.error, Unavailable)
    assert mentions(str(outcome.error), f"no node ... reached ... {A}, {B}, {C}")
    assert script.sent(after=10.0) == []


def test_a_late_cluster_is_found_without_writable_notifications():
    script = Script()
    script.down = {A, B, C}
    script.get()
    script.sent(after=1.5)
    script.down = {A, C}
    assert script.next_attempt(within=1.5).endpoint == B


def test_a_broken_idle_connection_causes_immediate_failover(script):
    script.down = {A}
    script.set()
    assert [attempt.endpoint for attempt in script.sent()] == [B]


def test_a_full_send_queue_does_not_cause_failover(script):
    script.get()
    (attempt,) = script.sent()
    script.down = {A}  # a failed send with recent requests pending means that the queue is full
    script.set()
    script.set()
    assert script.sent(after=SEND_RETRY_SECONDS * 0.9) == []
    script.down = set()
    script.response(attempt, body=ok(None, 1))
    assert [(attempt.endpoint, attempt.number) for attempt in script.sent()] == [(A, 2), (A, 3)]


def test_a_silent_link_is_kept_if_it_responds_to_pings(script):
    script.set()
    script.sent(after=PING_AFTER_SECONDS * 0.9)
    assert script.pings == 0
    for count in range(1, 4):
        script.sent(after=PING_AFTER_SECONDS)
        assert script.pings == count
        script.sign_of_life(A)
    assert script.sent() == []


def test_calls_on_a_silent_link_move_to_the_new_leader(script):
    outcomes = [script.set() for _ in range(3)]
    attempts = script.sent()
    assert script.sent(after=PING_AFTER_SECONDS + SILENT_AFTER_PING_SECONDS + SILENT_LEADER_SECONDS - 0.01) == []
    (probe,) = script.sent(after=0.02)
    assert probe.endpoint == B
    script.response(probe, body=ok(None, 1))
    moved = script.sent()
    assert [attempt.endpoint for attempt in moved] == [B, B, B]
    assert [attempt.body for attempt in moved] == [attempt.body for attempt in attempts]
    script.response(moved[0], body=ok(2))
    script.response(attempts[1], body=ok(3))  # the link was only slow: its answers still count
    assert [outcome.value for outcome in outcomes] == [2, 3, None]
    script.response(moved[1], body=ok(3))
    assert outcomes[1].times == 1


def test_a_stale_read_leaves_silent_nodes_without_waiting_for_a_leader(script):
    outcome = script.submit(requests.get_value(b"k")._replace(kind=RequestKind.READ_HERE), timeout=60)
    attempts = [attempt for attempt in script.sent(after=1.5) if attempt.kind == RequestKind.READ_HERE]
    assert [attempt.endpoint for attempt in attempts] == [A, B, C], "once each, since the response may be large"
    script.response(attempts[-1], body=ok(None, 1))
    assert (outcome.times, outcome.error) == (1, None)


STALE_GET = requests.get_value(b"k")._replace(kind=RequestKind.READ_HERE)


@pytest.mark.parametrize(("text", "next_node"), [(NO_RECENT_STATE, B), (CATCHING_UP, B), ("", A)])
def test_a_stale_read_leaves_a_node_without_a_recent_state_at_once(script, text, next_node):
    script.submit(STALE_GET)
    script.response(script.next_attempt(), BUSY, text.encode())
    assert script.next_attempt().endpoint == next_node


def test_a_stale_read_times_out_with_the_refusal_although_other_nodes_fail_later(script):
    outcome = script.submit(STALE_GET)
    script.response(script.next_attempt(), BUSY, NO_RECENT_STATE.encode())
    script.down = {B, C}
    script.sent(after=6)
    assert type(outcome.error) is Unavailable and str(outcome.error).endswith(
        f"{A} serves no stale reads: {NO_RECENT_STATE}"
    )


def test_a_stale_read_for_one_node_fails_with_its_refusal(script):
    outcome = script.submit(STALE_GET, endpoint=B)
    script.response(script.next_attempt(), BUSY, NO_RECENT_STATE.encode())
    assert (type(outcome.error), reason_of(outcome.error)) == (Unavailable, Reason.NO_RECENT_STATE)


def test_a_leader_that_was_silent_because_of_a_large_value_gets_the_next_one(script):
    value = bytes(1_000_000)
    outcome = script.set(value)
    (attempt,) = script.sent()
    (probe,) = script.sent(after=PING_AFTER_SECONDS + SILENT_AFTER_PING_SECONDS + SILENT_LEADER_SECONDS + 0.01)
    assert probe.endpoint == B
    script.response(attempt, body=ok(2))
    assert outcome.value == 2
    script.set(value)
    assert script.next_attempt().endpoint == A


def test_a_ping_that_fails_to_send_causes_failover(script):
    script.set()
    script.sent()
    script.down = {A}
    assert [attempt.endpoint for attempt in script.sent(after=PING_AFTER_SECONDS + 0.01)] == [B]


def test_a_dead_link_is_skipped_until_it_reconnects(script):
    script.set()
    script.sent()
    script.down = {A}
    (attempt,) = script.sent(after=PING_AFTER_SECONDS + 0.01)
    script.response(attempt, NOT_LEADER, A.encode())  # B has not noticed yet
    (attempt,) = script.sent()
    assert attempt.endpoint == C
    script.response(attempt, NOT_LEADER, A.encode())
    (attempt,) = script.sent(after=MAX_HOLD_SECONDS)
    assert attempt.endpoint != A
    script.down = set()
    script.core.on_writable(A, script.now)
    script.response(attempt, NOT_LEADER, A.encode())
    assert [attempt.endpoint for attempt in script.sent()] == [A]


def test_a_dead_link_is_tried_again_after_a_while(script):
    script.set()
    script.sent()
    script.down = {A}
    (attempt,) = script.sent(after=PING_AFTER_SECONDS + 0.01)
    script.down = set()
    script.sign_of_life(B)
    script.now += DEAD_SECONDS
    script.response(attempt, NOT_LEADER, A.encode())
    assert script.next_attempt().endpoint == A


def test_stale_redirects_do_not_hide_other_nodes():
    """A removed node and a learner that still follows it never redirect to the two real members."""
    for b_says in (b"", A.encode()):
        script = Script(A, B, C, D)
        outcome = script.get()
        asked = []
        while D not in asked and len(asked) < 20:
            attempt = script.next_attempt()
            asked.append(attempt.endpoint)
            says = {A: B.encode(), B: b_says}.get(attempt.endpoint, b"")
            script.response(attempt, NOT_LEADER, says) if attempt.endpoint != D else script.response(
                attempt, body=ok(None, 1)
            )
        assert {A, B, C, D} == set(asked) and len(asked) <= 6
        assert outcome.times == 1


def test_silence_before_the_request_does_not_count(script):
    gone = script.set(timeout=0.15)
    script.sent(after=0.2)  # the call expires after one ping
    assert gone.times == 1 and script.pings == 1
    script.now += 60.0
    script.set()
    assert len(script.sent()) == 1
    assert script.sent(after=PING_AFTER_SECONDS * 0.9) == []
    assert script.pings == 1


def test_requests_are_retried_after_a_frontend_restart(script):
    outcomes = [script.set() for _ in range(3)]
    attempts = script.sent()
    script.frontend_id[A] += 1
    script.response(attempts[1], body=ok(3))  # the restarted frontend received this request
    again = script.sent()
    assert [attempt.body for attempt in again] == [attempts[0].body, attempts[2].body]
    assert {attempt.endpoint for attempt in again} == {A}
    script.sign_of_life(A)
    assert script.sent() == []
    script.reply_all([(attempt, 0, ok(attempt.number)) for attempt in again])
    assert [outcome.value for outcome in outcomes] == [2, 3, 4]


@pytest.mark.slow
def test_the_first_response_is_not_mistaken_for_a_restart():
    script = Script()
    script.get()
    script.get()
    first, _ = script.sent()
    script.response(first, body=ok(None, 1))
    assert script.sent() == []


def test_a_lost_request_is_retried_with_exponential_backoff(script):
    script.set(timeout=60.0)
    (attempt,) = script.sent()
    times = []
    start = script.now
    while script.now < start + 20.0:
        for again in script.sent(after=0.05):
            assert again.body == attempt.body
            times.append(script.now - start)
        for endpoint in (A, B, C):
            script.sign_of_life(endpoint)
    waits = [later - earlier for earlier, later in zip([0.0, *times], times, strict=False)]
    assert [round(wait / REPEAT_AFTER_SECONDS) for wait in waits] == [1, 2, 4, 8]


def refuse(script):
    script.response(script.next_attempt(), NOT_LEADER)


def break_link(script):
    script.down = {script.next_attempt().endpoint}


@pytest.mark.slow
@pytest.mark.parametrize(("happens", "times"), [(refuse, 9), (refuse, 1200), (break_link, 6)])
def test_only_lost_requests_increase_the_retry_delay(happens, times):
    """After many rejections or broken links, a request to the leader is lost."""
    script = Script()
    outcome = script.get(timeout=120.0)
    for _ in range(times):
        happens(script)
    lost = script.next_attempt()
    start = script.now
    while not (attempts := script.sent(after=0.05)):
        assert script.now < start + 1.5 * REPEAT_AFTER_SECONDS
        script.sign_of_life(lost.endpoint)
    script.response(attempts[0], body=ok(None, 1))
    assert outcome.error is None and outcome.times == 1


def test_a_lost_request_also_tries_another_node(script):
    script.set()
    script.sent()
    endpoints = set()
    for _ in range(70):
        endpoints |= {attempt.endpoint for attempt in script.sent(after=0.05)}
        for endpoint in (A, B, C):
            script.sign_of_life(endpoint)
    assert endpoints == {B, C}


def test_a_malformed_frame_is_ignored(script):
    outcome = script.set()
    (attempt,) = script.sent()
    for frame in (b"", b"garbage", b"\x93\x02\x01\x90", b"\x93\x01\x01\x91\x93\xa1x\x00\xc4\x00", b"\xc1" * 100):
        script.core.on_frame(A, frame, script.now)
    script.response(attempt._replace(id=attempt.id + (100 << 10)), body=ok(9))  # an id that was never allocated
    assert outcome.times == 0
    script.response(attempt, body=ok(2))
    assert outcome.value == 2


def test_status_goes_to_the_endpoint_named_and_nowhere_else(script):
    script.down = {C}
    outcomes = [script.submit(requests.status(), timeout=1.0, endpoint=endpoint) for endpoint in (A, B, C)]
    attempts = script.sent()
    script.sign_of_life(B)
    assert [(attempt.endpoint, attempt.kind) for attempt in attempts] == [
        (A, RequestKind.STATUS),
        (B, RequestKind.STATUS),
    ]
    script.response(attempts[0], body=b'{"node": "n1"}')
    assert script.sent(after=1.1) == []  # B is silent, C has no connection
    assert outcomes[0].value == {"node": "n1"}
    assert isinstance(outcomes[1].error, Unavailable)
    assert isinstance(outcomes[2].error, Unavailable)
    assert str(outcomes[1].error) == f"status: {B} does not respond"
    assert str(outcomes[2].error) == f"status: {C} cannot be reached"


def test_a_status_request_is_retried_on_the_same_node_after_a_frontend_restart(script):
    script.submit(requests.status(), endpoint=A)
    (attempt,) = script.sent()
    script.frontend_id[A] += 1
    script.sign_of_life(A)
    assert [(again.endpoint, again.kind) for again in script.sent()] == [(A, attempt.kind)]


def test_a_pinned_call_is_sent_once_its_link_connects(script):
    script.down = {B}
    script.submit(requests.status(), endpoint=B)
    assert script.sent() == []
    script.down = set()
    script.core.on_writable(B, script.now)
    assert [attempt.endpoint for attempt in script.sent()] == [B]


def test_a_pinned_call_to_a_failed_node_backs_off():
    """With a single endpoint, the leader search returns to it immediately, which must not cancel the backoff."""
    script = Script(A)
    script.submit(requests.status(), endpoint=A)
    script.response(script.sent()[0], body=b"{}")
    outcome = script.submit(requests.status(), timeout=1.0, endpoint=A)
    core, now, tries = script.core, script.now, 0
    while outcome.error is None and tries < 1000:
        core.tick(now)
        for outgoing in core.frames_to_send(now):
            tries += 1
            core.on_send_failed(outgoing, now)
            if tries == 1000:
                break
        now = core.next_wakeup(now) or now
    assert isinstance(outcome.error, Unavailable)
    assert 1 < tries <= 2 + 1.0 / SEND_RETRY_SECONDS


@pytest.mark.parametrize("pings", [1, 8])
def test_a_read_is_not_retried_while_its_large_response_may_be_in_transit(script, pings):
    outcome = script.get()
    (attempt,) = script.sent()
    for _ in range(pings):  # the leader is still confirming the read
        assert script.sent(0.101) == []
        script.sign_of_life(A)
    script.held, script.pending_at[A] = [], None  # no other response can overtake the large one
    assert [each for each in script.sent(2.5) if each.body == attempt.body] == []
    script.response(attempt, body=ok((b"k", b"large", 1, 1, 1), 1))
    assert outcome.value == b"large"
