"""A client asks the node which requests it holds, and retries only the others."""

import msgpack
import pytest

from tests.unit.client.scripted_cluster import BUSY, NOT_LEADER, A, B, C, ok
from zraft.client import requests
from zraft.client.core.routing.question import MAX_HELD_SECONDS, SCAN_EVERY_SECONDS
from zraft.flow.tcp_progress import Progress
from zraft.protocol.kinds import RequestKind
from zraft.protocol.wire.clients import LEADER_ONLY, pack_ids

STEP = 0.05


def retries(script, seconds):
    """Let all nodes respond to pings. Return the body of each retry, and after how many whole seconds it was sent."""
    began, found = script.now, []
    for _ in range(round(seconds / STEP)):
        found += [(again.body, int(script.now - began + STEP)) for again in script.sent(after=STEP)]
        for endpoint in (A, B, C):
            script.sign_of_life(endpoint)
    return found


def two_reads(script):
    outcomes = [script.submit(requests.get_value(key), 60.0) for key in (b"a", b"b")]
    return outcomes, script.sent()


def test_only_the_request_that_the_node_does_not_hold_is_retried(script):
    outcomes, (held, lost) = two_reads(script)
    script.pending_at[A] = [held.id]
    assert retries(script, 1.5) == [(lost.body, 1)]
    script.response(held, body=ok(None, 1))
    assert (outcomes[0].times, outcomes[0].error) == (1, None)


def test_a_held_batch_holds_each_of_its_writes(script):
    for _ in range(3):
        script.set()
    first, *_ = script.sent()
    script.pending_at[A] = [first.id + 1]  # the wire id of a batch of two
    assert len(retries(script, 1.5)) == 1


def test_a_held_request_is_retried_soon_after_its_response_was_lost(script):
    _, attempts = two_reads(script)
    script.pending_at[A] = [attempt.id for attempt in attempts]
    assert retries(script, 5) == []
    assert 4 < len(script.questions) <= 4.5 / SCAN_EVERY_SECONDS + 1
    script.pending_at[A] = []
    assert len(retries(script, SCAN_EVERY_SECONDS + 2 * STEP)) == 2


def test_a_request_that_stays_held_is_retried_in_the_end(script):
    _, attempts = two_reads(script)
    script.pending_at[A] = [attempt.id for attempt in attempts]
    assert retries(script, MAX_HELD_SECONDS + 0.5) == [(attempt.body, MAX_HELD_SECONDS) for attempt in attempts]


def test_a_lost_question_counts_as_an_empty_list_and_delays_no_retry(script):
    _, attempts = two_reads(script)
    script.pending_at[A] = None
    assert retries(script, 1.3) == [(attempt.body, 1) for attempt in attempts]
    assert len(script.questions) == 1


def ask_and_wait(script, seconds):
    """Return the first question, after the client has had only responses to earlier requests for a while."""
    script.pending_at[A], script.held = None, []
    while not script.questions:
        script.sign_of_life(A)
        assert script.sent(after=STEP) == []
    script.get(timeout=60)
    script.sent()
    for _ in range(round(seconds / STEP)):  # as behind a large upload
        script.response(script.questions[0]._replace(id=1 << 10))
        assert script.sent(after=STEP) == []
    (question,) = script.questions
    return question


def test_a_question_makes_the_client_ask_the_others_to_report_when_they_lead(script):
    """A leader can be replaced before its own election timeout has passed."""
    _, attempts = two_reads(script)
    ask_and_wait(script, 0)
    assert [probe.endpoint for probe in script.leader_probes] == [B, C]
    script.response(script.leader_probes[1], body=LEADER_ONLY)
    assert [(again.endpoint, again.body) for again in script.sent()[:2]] == [(C, each.body) for each in attempts]


@pytest.mark.parametrize("is_same_node", [False, True])
def test_the_new_leader_also_gets_the_calls_of_a_node_that_the_search_has_left(script, is_same_node):
    """A former leader rejects its writes, but can keep a read that waits for its hung disk."""
    if is_same_node:
        script.frontend_id[C] = script.frontend_id[A]
    _, (kept, rejected) = two_reads(script)
    ask_and_wait(script, 0)
    script.response(rejected, NOT_LEADER)
    assert script.next_attempt().endpoint == B
    script.response(script.leader_probes[1], body=LEADER_ONLY)
    moved = {again.body for again in script.sent() if again.endpoint == C}
    assert (rejected.body in moved, kept.body in moved) == (True, not is_same_node)


def probed(script, seconds):
    """Let all nodes respond to pings. Return those that were asked to report when they lead."""
    script.leader_probes.clear()
    retries(script, seconds)
    return [probe.endpoint for probe in script.leader_probes]


def test_a_large_write_asks_the_others_as_soon_as_a_small_one_and_then_every_second(script):
    script.submit(requests.set_key("k", bytes(300_000)), 60.0)
    script.sent()
    assert [probed(script, seconds) for seconds in (0.45, 0.2, 0.8, 0.3)] == [[], [B, C], [], [B, C]]
    assert not script.questions


@pytest.mark.parametrize("is_canceled", [False, True])
def test_a_call_that_gives_up_early_leads_the_next_one_to_the_new_leader(script, is_canceled):
    """No call is pending meanwhile, and the first send to a node only starts to connect."""
    read = script.get(timeout=60 if is_canceled else 0.08)
    script.sent()
    script.down = {C}
    if is_canceled:
        assert probed(script, 0.15) == []
        script.core.cancel(read.call)
    assert probed(script, 0.2) == [B]
    script.down = set()
    script.core.on_writable(C, script.now)
    assert probed(script, 3) == [C]
    script.response(script.leader_probes[0], body=LEADER_ONLY)
    script.get()
    assert script.next_attempt().endpoint == C


def test_calls_that_say_nothing_about_the_leader_ask_no_other_node(script):
    script.submit(requests.watch(0, b"k", None), 1.0)
    script.submit(requests.snapshot(0), 1.0, A)
    script.submit(requests.get_value("k")._replace(kind=RequestKind.READ_HERE), 0.9)
    unwanted = script.get()
    script.sent()
    script.core.cancel(unwanted.call)
    assert probed(script, 2) == []


@pytest.mark.parametrize("is_silent", [False, True])
def test_a_second_address_of_the_same_node_gets_the_calls_only_if_the_first_is_silent(script, is_silent):
    """The client may have been given a host name or a load balancer, and the node advertises its IP address."""
    script.frontend_id[B] = script.frontend_id[A]
    two_reads(script)
    ask_and_wait(script, 0)
    script.sent(after=0.2 if is_silent else 0.06)
    script.response(script.leader_probes[0], body=LEADER_ONLY)
    assert {again.endpoint for again in script.sent()} == ({B} if is_silent else set())


def test_a_late_list_causes_no_retry_of_a_request_that_followed_the_question(script):
    _, attempts = two_reads(script)
    script.response(ask_and_wait(script, 3), body=pack_ids([attempt.id for attempt in attempts]))
    assert script.sent(after=STEP) == []


def test_an_unlisted_request_is_not_retried_before_it_is_overdue(script):
    two_reads(script)
    assert retries(script, 0.9) == []
    assert script.questions


@pytest.mark.parametrize(
    ("status", "body"),
    [(0, b""), (0, b"\xc1"), (0, msgpack.packb(7)), (0, msgpack.packb(["7"])), (BUSY, None), (NOT_LEADER, None)],
    ids=["an older node", "not msgpack", "no list", "no ids", "busy", "not the leader"],
)
def test_any_other_response_counts_as_an_empty_list(script, status, body):
    _, attempts = two_reads(script)
    script.response(ask_and_wait(script, 1), status, pack_ids([each.id for each in attempts]) if body is None else body)
    assert [(again.endpoint, again.body) for again in script.sent()] == [(B, each.body) for each in attempts]


@pytest.mark.parametrize("is_forwarding", [False, True])
def test_the_question_takes_the_route_of_the_requests(script, is_forwarding):
    script.core._route.is_forwarding = is_forwarding
    _, attempts = two_reads(script)
    script.pending_at[A] = [attempt.id for attempt in attempts]
    retries(script, 1.3)
    assert {(each.endpoint, each.is_forwarded) for each in script.questions} == {(A, is_forwarding)}


def test_a_node_that_works_through_its_queue_is_not_asked(script):
    for _ in range(10):
        script.get(timeout=60)
    for attempt in script.sent():
        assert retries(script, 0.4) == []
        script.response(attempt, body=ok(None, 1))
    assert script.questions == []


def test_nothing_is_retried_while_an_older_node_works_through_its_queue(script):
    for _ in range(10):
        script.get(timeout=60)
    for attempt in script.sent():
        assert retries(script, 0.8) == []
        script.response(attempt, body=ok(None, 1))


def test_a_question_that_found_the_queue_full_is_asked_again(script):
    _, attempts = two_reads(script)
    script.core.on_opened(A, lambda: Progress(0.0, 0.2, is_backlogged=True))
    script.pending_at[A] = [attempt.id for attempt in attempts]
    script.down = {A}
    assert retries(script, 2) == []
    script.core.on_opened(A, Progress)
    script.down = set()
    assert retries(script, 2) == [] and script.questions


def test_a_list_that_waits_behind_a_large_response_is_not_lost(script):
    """A follower has responded to a later ping itself, and is now passing on what the leader has sent."""
    two_reads(script)
    ask_and_wait(script, 1)
    script.sign_of_life(A)
    script.core.on_opened(A, lambda: Progress(0.0, 0.2))
    assert script.sent(after=10) == []


def test_a_request_is_not_stuck_while_those_before_it_get_their_responses(script):
    for key in b"abcd":
        script.submit(requests.get_value(bytes([key])), 200.0)
    attempts = script.sent()
    script.pending_at[A] = [attempt.id for attempt in attempts]
    for attempt in attempts:
        assert retries(script, MAX_HELD_SECONDS / 2) == []
        script.response(attempt, body=ok(None, 1))
