"""Watches stream in the background, share their requests, and notice every lost or repeated response.

Safety rule: every-change-once.
"""

import pytest

from tests.unit.client.scripted_cluster import NOT_LEADER, A, B, Script, ok
from zraft.client.core.routing.link import WATCH_SECONDS
from zraft.client.values import ChangeBatch
from zraft.client.watch import MAX_BATCH_BYTES, WatchReader, select
from zraft.errors import Compacted, PermissionDenied, Unavailable
from zraft.protocol.codec import ResultCode, decode_query, encode_result
from zraft.protocol.kinds import RequestKind
from zraft.protocol.query_schema import WatchDetails
from zraft.protocol.wire.clients import ResponseStatus, pack_partial, pack_responses

FEED, STREAM, READ = RequestKind.FEED, RequestKind.STREAM, RequestKind.READ


@pytest.fixture
def script():
    return Script().with_session()


def watch(script, since, key="k", outlives_compaction=False):
    selection = select(key, False, WatchDetails())._replace(outlives_compaction=outlives_compaction)
    reader = WatchReader(selection, since, lambda: None)
    script.core.streams.add(reader.subscription)
    return reader


def changes(*revisions, value=b"v"):
    return ok([(b"k", value, revision, 1, 1) for revision in revisions], revisions[-1])


def partial(script, attempt, since, *revisions):
    return script.response(attempt, ResponseStatus.PARTIAL, pack_partial(since, changes(*revisions)))


def asked(attempt):
    return attempt.kind, decode_query(attempt.body)[1][0]


def read(reader):
    return [change.revision for change in iter(reader.next, None)]


def streaming(script):
    """Return a watch that has read revisions up to 10, and its pending request."""
    reader = watch(script, 9)
    first = script.next_attempt()
    script.response(first, body=changes(10))
    attempt = script.next_attempt()
    assert (asked(first), read(reader), asked(attempt)) == ((FEED, 9), [10], (FEED, 10))
    return reader, attempt


def test_one_request_yields_many_responses_and_the_next_continues_after_them(script):
    reader, attempt = streaming(script)
    partial(script, attempt, 10, 11)
    partial(script, attempt, 11, 13, 14)
    assert (read(reader), reader.revision, script.sent()) == ([11, 13, 14], 14, [])
    script.response(attempt, body=ok([], 10))
    assert (asked(script.next_attempt()), read(reader), reader.revision) == ((FEED, 14), [], 14)


def test_a_mere_batch_needs_no_iteration_of_the_loop(script):
    reader, attempt = streaming(script)
    wakeup = script.core.next_wakeup(script.now)
    script.now += 0.01
    assert not partial(script, attempt, 10, 11)
    assert (read(reader), script.sent()) == ([11], []) and script.core.next_wakeup(script.now) >= wakeup


@pytest.mark.parametrize("case", ["gap", "restart", "end", "more responses", "pending call", "ping", "search"])
def test_other_frames_of_a_stream_do(script, case):
    _, attempt = streaming(script)
    frame = [(attempt, ResponseStatus.PARTIAL, pack_partial(11 if case == "gap" else 10, changes(12)))]
    if case == "restart":
        script.frontend_id[attempt.endpoint] += 10
    elif case == "end":
        script.core.cancel(next(iter(script.core._route.target.watches.values())))
        frame = [(attempt, ResponseStatus.OK, changes(12))]
    elif case == "more responses":
        frame.append((attempt._replace(id=0), ResponseStatus.REFUSED, b""))
    elif case == "pending call":
        script.get()
        script.sent()
    elif case == "ping":
        script.sent(after=1.01)
    elif case == "search":
        script.core._route.is_searching = True
    assert script.reply_all(frame)


def test_an_idle_watch_needs_no_further_request(script):
    reader, attempt = watch(script, 5), script.next_attempt()
    for revision in range(5, 15):
        for _ in range(int(2 * WATCH_SECONDS)):
            assert script.sent(after=0.499) == []
            script.core.on_frame(A, pack_responses(1, ()), script.now)
        script.response(attempt, ResponseStatus.PARTIAL, pack_partial(revision, ok([], revision + 1)))
    assert (script.pings, script.questions) == (0, [])
    assert (reader.next_batch(), reader.next_batch()) == (ChangeBatch([], 15), None), "only the latest is kept"


def test_a_feed_is_overdue_a_second_after_its_next_response_was_due(script):
    _, attempt = streaming(script)
    script.now += 4
    partial(script, attempt, 10, 11)
    began = script.now
    while not (attempts := script.sent(after=0.1)):
        script.sign_of_life(A)
    assert WATCH_SECONDS + 1 <= script.now - began < WATCH_SECONDS + 1.5 and attempts


def test_a_closed_watch_is_ended_at_the_node_until_that_has_worked(script):
    reader, attempt = streaming(script)
    script.core.streams.remove(reader.subscription)
    assert (script.sent(), script.ended) == ([], [(A, attempt.id)])
    assert partial(script, attempt, 10, 11)
    assert (script.sent(), script.ended) == ([], [(A, attempt.id)] * 2)


def test_a_lost_response_is_requested_again(script):
    reader, attempt = streaming(script)
    partial(script, attempt, 11, 12)
    again = script.next_attempt()
    assert (asked(again), read(reader)) == ((FEED, 10), [])
    partial(script, attempt, 12, 13)
    partial(script, again, 10, 11, 12, 13)
    assert (read(reader), script.sent()) == ([11, 12, 13], [])


@pytest.mark.parametrize("result", ["partial", "final", "compacted"])
def test_a_stream_that_starts_again_from_its_first_revision_repeats_nothing(script, result):
    """A node does that if a response has found no room."""
    reader, attempt = streaming(script)
    partial(script, attempt, 10, 11)
    retry = attempt
    if result == "partial":
        partial(script, retry, 10, 11, 12)
    elif result == "final":
        script.response(retry, body=changes(11, 12))
    else:
        script.response(retry, body=encode_result(ResultCode.FORGOTTEN, 11))
        script.response(script.next_attempt(), body=changes(12))
    assert (read(reader), reader.subscription.has_ended) == ([11, 12], False)


def test_a_retry_continues_from_the_latest_response_and_survives_a_compaction(script):
    reader, first = watch(script, 10), script.next_attempt()
    partial(script, first, 10, 11)
    script.response(first, NOT_LEADER, B.encode())
    script.response(script.next_attempt(), body=ok(None, 12))
    retry = script.next_attempt()
    assert (retry.endpoint, asked(retry)) == (B, (FEED, 11))
    assert [decode_query(each.body)[1][-1].established for each in (first, retry)] == [False, True]
    partial(script, retry, 11, 12)
    assert read(reader) == [11, 12]


def test_a_feed_that_works_frees_the_link_on_which_it_was_lost(script):
    reader, _ = streaming(script)
    lost = script.core._route.target
    script.core._failover.reroute(lost)
    retry = script.next_attempt()
    assert lost.lost
    partial(script, retry, 10, 11)
    assert (read(reader), lost.lost) == ([11], {})


@pytest.mark.parametrize(
    ("status", "text"),
    [
        (ResponseStatus.INVALID, b"no request of kind 24 in this version"),
        (ResponseStatus.FORBIDDEN, b"this needs the role admin; shop has the role read"),
    ],
)
def test_a_node_that_rejects_a_feed_gets_streams_until_it_restarts(script, status, text):
    reader, attempt = streaming(script)
    script.response(attempt, status, text)
    stream, other = script.next_attempt(), watch(script, 5, "other")
    unwanted = script.next_attempt()
    assert (asked(stream), asked(unwanted)) == ((STREAM, 10), (STREAM, 5))
    script.core.streams.remove(other.subscription)
    partial(script, unwanted, 5, 11)
    partial(script, stream, 10, 11)
    assert (read(reader), script.sent(), script.ended) == ([11], [], [])
    script.frontend_id[A] += 10
    script.sign_of_life(A)
    assert asked(script.next_attempt()) == (FEED, 11)


def test_a_denied_feed_is_not_sent_again(script):
    reader, attempt = streaming(script)
    script.response(attempt, ResponseStatus.FORBIDDEN, b"permission denied: shop may not read k")
    assert (type(reader.subscription.error), script.sent()) == (PermissionDenied, [])


def test_revoked_credentials_end_a_stream_at_once(script):
    reader, attempt = streaming(script)
    script.response(attempt, ResponseStatus.FORBIDDEN, b"the client's credentials are not in this node's access list")
    assert (type(reader.subscription.error), script.sent()) == (PermissionDenied, [])


def test_identical_watches_share_one_request(script):
    readers, other = [watch(script, 5) for _ in range(100)], watch(script, 5, "other")
    shared, _ = script.sent()
    script.response(shared, body=changes(6))
    assert [read(reader) for reader in readers] == [[6]] * 100 and read(other) == []
    for reader in readers[1:]:
        script.core.streams.remove(reader.subscription)
    script.response(script.next_attempt(), body=changes(7))
    assert [read(reader) for reader in readers[:2]] == [[7], []]
    script.core.streams.remove(readers[0].subscription)
    assert script.sent() == []


def test_watches_from_different_revisions_merge_when_a_response_covers_them(script):
    behind, first, second, ahead = (watch(script, since) for since in (2, 5, 7, 20))
    script.response(script.sent()[1], body=changes(6, 8))
    assert [read(reader) for reader in (behind, first, second, ahead)] == [[], [6, 8], [8], []]
    script.response(script.next_attempt(), body=changes(9))
    assert [read(reader) for reader in (behind, first, second, ahead)] == [[], [9], [9], []]
    assert sum(call.request.kind.is_watch for call in script.core._calls.live) == 3


def test_watches_that_outlive_a_compaction_share_nothing(script):
    """A new one must fail if its start revision is compacted, although an established one at that revision goes on."""
    readers = [watch(script, 5, outlives_compaction=True) for _ in range(2)]
    first, _ = script.sent()
    script.response(first, body=changes(6))
    assert [read(reader) for reader in readers] == [[6], []]
    assert readers[0].renew().selection.details.established and not readers[1].renew().selection.details.established


def test_each_watch_of_a_failed_stream_gets_its_own_error_after_its_changes(script):
    readers = [watch(script, 5) for _ in range(2)]
    script.response(script.next_attempt(), body=changes(6))
    for _ in range(2):  # the second request asks for fragments
        script.response(script.next_attempt(), body=encode_result(ResultCode.FORGOTTEN, 9))
    first, second = (reader.subscription.error for reader in readers)
    assert type(first) is type(second) is Compacted and first is not second and first.since == 9
    assert ([read(reader) for reader in readers], script.sent()) == ([[6], [6]], [])


def test_a_watch_that_is_not_read_stops_at_its_limit_and_does_not_hold_up_the_others(script, monkeypatch):
    monkeypatch.setattr("zraft.flow.limits.MAX_BUFFERED_WATCH_BYTES", 2_500)
    slow, fast = watch(script, 0), watch(script, 0)
    for revision in range(1, 6):
        script.response(script.next_attempt(), body=changes(revision, value=bytes(1_000)))
        assert read(fast) == [revision]
    assert (slow.subscription.has_ended, slow.subscription.error, read(slow)) == (True, None, [1, 2])
    slow.subscription = slow.renew()
    script.core.streams.add(slow.subscription)
    [catching_up] = [attempt for attempt in script.sent() if asked(attempt) == (FEED, 2)]
    script.response(catching_up, body=changes(3, 4, 5, 6))
    assert (read(slow), read(fast)) == ([3, 4, 5, 6], [6])


def test_a_watch_that_was_dropped_ends_with_its_next_response(script):
    watch(script, 5)
    script.response(script.next_attempt(), body=ok([], 6))
    assert script.sent() == []


def test_a_progress_response_that_another_has_overtaken_repeats_nothing(script):
    reader, attempt = streaming(script)
    script.core.streams.request_progress(reader.subscription)
    progress = script.next_attempt()
    assert asked(progress) == (READ, 10)
    partial(script, attempt, 10, 11)
    script.response(progress, body=ok([(b"k", b"v", 11, 1, 1)], 15))
    assert (read(reader), reader.revision) == ([11], 15)


def test_a_malformed_partial_response_is_not_delivered(script):
    reader, attempt = streaming(script)
    script.response(attempt, ResponseStatus.PARTIAL, pack_partial(10, b"\xc1"))
    assert (type(reader.subscription.error), read(reader)) == (Unavailable, [])


def test_a_progress_response_leaves_the_pending_request_alone(script):
    """The node would go on streaming to a replaced request, so each progress request would multiply the responses."""
    reader, attempt = streaming(script)
    script.core.streams.request_progress(reader.subscription)
    script.response(script.next_attempt(), body=ok([(b"k", b"v", 11, 1, 1)], 15))
    assert (read(reader), script.sent()) == ([11], [])
    partial(script, attempt, 10, 11)
    partial(script, attempt, 11, 16)
    assert (read(reader), script.sent()) == ([16], [])


def test_a_progress_response_that_establishes_a_watch_replaces_its_request(script):
    reader = watch(script, 5, outlives_compaction=True)
    first = script.next_attempt()
    script.core.streams.request_progress(reader.subscription)
    script.response(script.next_attempt(), body=ok([], 5))
    assert [decode_query(each.body)[1][-1].established for each in (first, script.next_attempt())] == [False, True]


def test_a_slow_reader_gets_the_waiting_changes_in_one_batch_of_limited_size(script):
    reader = watch(script, 0)
    for revision in range(1, 8):
        script.response(script.next_attempt(), body=changes(revision, value=bytes(MAX_BATCH_BYTES // 4)))
    assert reader.next().revision == 1
    batches = [([change.revision for change in each.changes], each.revision) for each in iter(reader.next_batch, None)]
    assert batches == [([2, 3, 4], 4), ([5, 6, 7], 7)]


def test_a_subscription_that_was_replaced_ends_with_its_next_response(script):
    """A signal handler or a finalizer can keep a watch from removing it."""
    reader = watch(script, 5)
    reader.subscription = reader.renew()
    script.response(script.next_attempt(), body=ok([], 6))
    assert script.sent() == []


def test_progress_requests_wait_for_the_pending_one_and_share_the_next(script):
    reader, _ = streaming(script)
    script.core.streams.request_progress(reader.subscription)
    first = script.next_attempt()
    for _ in range(2):
        script.core.streams.request_progress(reader.subscription)
    assert script.sent() == []
    script.response(first, body=ok([], 12))
    second = script.next_attempt()
    assert asked(second) == (READ, 12)
    script.response(second, body=ok([], 13))
    assert script.sent() == []


def test_a_progress_request_ends_with_its_watch(script):
    reader, _ = streaming(script)
    script.core.streams.request_progress(reader.subscription)
    script.next_attempt()
    script.core.streams.remove(reader.subscription)
    assert not script.core._calls.live


def test_a_progress_request_follows_its_watch_to_another_stream(script):
    behind, ahead = watch(script, 5), watch(script, 6)
    first, _ = script.sent()
    script.core.streams.request_progress(ahead.subscription)
    script.next_attempt()
    script.response(first, body=ok([], 7))
    assert behind.subscription.stream is ahead.subscription.stream
    assert (READ, 7) in map(asked, script.sent())
