"""A client asks the node which requests it holds, and retries only the others."""

import msgpack
import pytest

from tests.unit.client.scripted_cluster import BUSY, NOT_LEADER, A, B, C, ok
from zraft.client import requests
from zraft.client.core.link import MAX_HELD_SECONDS, SCAN_EVERY_SECONDS
from zraft.protocol.wire.clients import pack_ids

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
    assert 4 < len(script.questions) <= 4 / SCAN_EVERY_SECONDS + 1
    script.pending_at[A] = []
    assert len(retries(script, SCAN_EVERY_SECONDS + 2 * STEP)) == 2


def test_a_request_that_stays_held_is_retried_in_the_end(script):
    _, attempts = two_reads(script)
    script.pending_at[A] = [attempt.id for attempt in attempts]
    assert retries(script, MAX_HELD_SECONDS + 0.5) == [(attempt.body, MAX_HELD_SECONDS) for attempt in attempts]


def test_a_lost_question_counts_as_an_empty_list_after_a_second(script):
    _, attempts = two_reads(script)
    script.pending_at[A] = None
    assert retries(script, 2.7) == [(attempt.body, 2) for attempt in attempts]
    assert len(script.questions) == 1


def test_a_question_that_may_still_be_in_transit_causes_no_retry(script):
    _, (first, _) = two_reads(script)
    script.pending_at[A], script.held = None, []
    while not script.questions:
        script.sign_of_life(A)
        assert script.sent(after=STEP) == []
    for _ in range(60):  # only responses to earlier requests arrive, as behind a large upload
        script.response(first._replace(id=first.id - (1 << 10)))
        assert script.sent(after=STEP) == []


def test_a_late_list_says_nothing_about_requests_that_were_young_or_unsent(script):
    script.get(timeout=60)
    (old,) = script.sent()
    script.pending_at[A] = None
    retries(script, 0.8)
    script.get(timeout=60)
    script.sent()
    retries(script, 0.5)
    script.get(timeout=60)
    script.sent()
    script.now += 2
    script.response(script.questions[0], body=pack_ids([old.id]))
    script.pending_at[A] = None
    assert script.sent(after=0.06) == []


@pytest.mark.parametrize(
    ("status", "body"),
    [(0, b""), (0, b"\xc1"), (0, msgpack.packb(7)), (0, msgpack.packb(["7"])), (BUSY, None), (NOT_LEADER, None)],
    ids=["an older node", "not msgpack", "no list", "no ids", "busy", "not the leader"],
)
def test_any_other_response_counts_as_an_empty_list(script, status, body):
    _, attempts = two_reads(script)
    script.pending_at[A] = None
    assert retries(script, 1.3) == []
    script.response(script.questions[0], status, pack_ids([each.id for each in attempts]) if body is None else body)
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
        assert retries(script, 0.5) == []
        script.response(attempt, body=ok(None, 1))
    assert script.questions == []
