"""Many watches share one feed, which never lets the changes of one key harm the watches of another."""

import asyncio

import pytest

from tests.unit.etcd.memory_client import call, with_api
from tests.unit.etcd.raw_client import until
from tests.unit.etcd.watch_client import Stream, watching
from zraft import Change, ChangeBatch, txn
from zraft.client.txn import transaction
from zraft.errors import Compacted, PermissionDenied
from zraft.etcd import shared_feed, subscriptions
from zraft.etcd.shared_feed import State
from zraft.etcd.watches import DENIED, NO_WATCH
from zraft.protocol.codec import Query, decode_query
from zraft.protocol.rejections import Reason, with_reason

KEYS = [b"w/%d" % number for number in range(6)]
PAUSED = "the watches under 'w/' use separate requests for at least 300 s"


@pytest.fixture(autouse=True)
def few_feeds(monkeypatch):
    monkeypatch.setattr(shared_feed, "MIN_FEEDS", 4)
    monkeypatch.setattr("zraft.etcd.feeds.CATCH_UP_SECONDS", 30)
    monkeypatch.setattr(subscriptions, "REPORT_SECONDS", 600)
    monkeypatch.setattr(shared_feed, "REPORT_SECONDS", 600)  # it has a copy


class Requests:
    """Records the (start, details) of watch queries, counts other requests, and fails those that `error_for` picks."""

    def __init__(self, client):
        self.watched, self.others, self.error_for = set(), 0, lambda start: None
        execute = client._execute

        async def recording(step, *arguments):
            if getattr(step, "name", "") == "watch" and (query := decode_query(step.body))[0] == Query.CHANGES:
                _, start, _, details = query[1]
                self.watched.add((start, details.previous, details.keys_only))
                batch = await execute(step, *arguments)
                if error := self.error_for(start):  # afterwards, or a query that is under way would escape a new rule
                    raise error
                return batch
            self.others += 1
            return await execute(step, *arguments)

        client._execute = recording


async def sharing(api, **options):
    """Return a stream that watches `KEYS`, once all its feeds are shared."""
    stream, shared = Stream(api), api._feeds.shared
    for key in KEYS:
        stream.send(create_request={"key": key, **options})
        assert (await stream.next()).created
    await until(lambda: shared.revision_for(txn.key(KEYS[0])))
    await api._feeds.catch_up(await api._client.set("other", ""))  # a quiet feed joins with its next batch
    assert len(shared.members) == api._load.usage.shared_watches == len(KEYS)
    return stream


@with_api
async def test_a_new_watch_needs_no_request_and_starts_after_the_latest_response(client, api):
    stream = await sharing(api)
    revision = (await call(api, "kv/put", key=b"w/new")).header.revision
    requests = Requests(client)
    stream.send(create_request={"key": b"w/new"})
    assert (await stream.next()).header.revision == revision
    assert requests.others == 0
    assert await stream.revisions_until(await client.set("w/new", "")) == [revision + 1]
    assert requests.watched == {(b"w/", False, False)}


@pytest.mark.parametrize("reason", ["silent", "other prefix", "wider range", "replaced"])
@with_api
async def test_without_a_live_shared_feed_a_new_watch_reads_its_revision(client, api, monkeypatch, reason):
    stream = await sharing(api)
    revision, request = await client.set("other", ""), {"key": b"x" if reason == "other prefix" else b"w/new"}
    if reason == "silent":
        later = shared_feed.monotonic() + shared_feed.REPORT_SECONDS + 1
        monkeypatch.setattr(shared_feed, "monotonic", lambda: later)
    elif reason == "wider range":
        request["range_end"] = b"\0"
    elif reason == "replaced":
        monkeypatch.setattr(type(api._store.adapter), "cluster_id", 0xAA)
    stream.send(create_request=request)
    assert (await stream.next()).header.revision >= revision


@with_api
async def test_few_watches_keep_their_own_feeds_and_the_last_one_stops_the_shared_feed(client, api):
    few = [await watching(api, key) for key in KEYS[:3]]
    assert api._feeds.shared.task is None
    for stream in (await sharing(api), *few):
        assert api._feeds.shared.task is not None
        await stream.responses.aclose()
    assert api._feeds.shared.task is None
    assert api._load.distinct_watches.used == api._load.usage.shared_watches == 0


@with_api
async def test_a_key_that_is_too_long_is_still_rejected(client, api):
    stream = await sharing(api)
    stream.send(create_request={"key": b"w/" + bytes(10_000)})
    assert (await stream.next()).created and (await stream.next()).cancel_reason


@with_api
async def test_a_resumed_watch_catches_up_with_one_read(client, api, monkeypatch):
    stream = await sharing(api)
    first, second = await client.set("w/new", ""), await client.set(KEYS[0], "")
    assert await stream.revisions_until(second) == [second]
    monkeypatch.setattr(subscriptions.Feed, "_open", None)
    stream.send(create_request={"key": b"w/new", "start_revision": first})
    assert await stream.revisions_until(first) == [first]
    assert await stream.revisions_until(await client.set("w/new", "")) == [second + 1]


@pytest.mark.parametrize("cause", ["previous", "many events"])
@with_api
async def test_a_member_fetches_expensive_events_by_itself_and_returns_when_quiet(client, api, monkeypatch, cause):
    monkeypatch.setattr(shared_feed, "MANY_KEYS", 1)
    await client.set("w/x1", "old")
    await sharing(api)
    stream = await watching(api, b"w/x", range_end=b"w/y", prev_kv=cause == "previous")
    requests = Requests(client)
    await client.txn([], [txn.put(key, "") for key in ["w/x1"] + ["w/x2"] * (cause != "previous")])
    assert (await stream.next()).events[0].prev_kv.value == (b"old" if cause == "previous" else b"")
    assert requests.watched == {(b"w/", False, False), (b"w/x", cause == "previous", False)}
    await api._feeds.catch_up(await client.set("other", ""))
    assert len(api._feeds.shared.members) == len(KEYS) + 1


@with_api
async def test_large_values_of_other_keys_are_not_received_for_long(client, api, monkeypatch):
    stream, shared = await sharing(api), api._feeds.shared
    await client.set("w/unwatched", bytes(shared_feed.BULK_BYTES + 1))
    await until(lambda: shared.selection.keys_only)
    await client.set(KEYS[0], "value")
    assert (await stream.next()).events[0].kv.value == b"value"
    later = shared_feed.monotonic() + shared_feed.REPORT_SECONDS
    monkeypatch.setattr(shared_feed, "monotonic", lambda: later)
    await client.set("w/unwatched", "")
    await until(lambda: not shared.selection.keys_only)


@with_api
async def test_the_feeds_separate_if_other_keys_change_more_often_than_they_would_be_polled(client, api, caplog):
    stream, shared = await sharing(api), api._feeds.shared
    for _ in range(shared_feed.WASTED_BATCHES_PER_FEED * len(KEYS) + 1):
        assert shared.task is not None
        await api._feeds.catch_up(await client.set("w/unwatched", ""))
    assert shared.task is None
    assert await stream.revisions_until(revision := await client.set(KEYS[1], "")) == [revision]
    assert shared.task is None
    assert caplog.messages == [f"{PAUSED}: other keys with that prefix change too often"]


@with_api
async def test_a_huge_delete_reaches_only_the_watches_of_its_keys(client, api, monkeypatch):
    for name in ("MAX_CHANGED_KEYS", "MAX_SCANNED_CHANGES"):
        monkeypatch.setattr(f"zraft.statemachine.history.{name}", 10)
    for number in range(50):
        await client.set(f"w/2-many/{number:02}", "")
    stream, shared = await sharing(api), api._feeds.shared
    one, whole = await watching(api, b"w/2-many/07"), await watching(api, b"w/2-many/", range_end=b"w/2-many0")
    routed, route = [], shared._route
    monkeypatch.setattr(shared, "_route", lambda batch: routed.extend(batch.changes) or route(batch))
    deleted = await client.txn([], [txn.delete(txn.prefix("w/2-many/"))])
    await until(lambda: shared.revision == deleted.revision)
    assert await stream.revisions_until(revision := await client.set(KEYS[3], "")) == [revision]
    assert [len((await each.next()).events) for each in (one, whole)] == [1, 50]
    assert [change.key for change in routed] == [KEYS[3]]
    assert {feed.selection.start for feed in shared.members} >= set(KEYS)


@with_api
async def test_an_error_of_the_shared_feed_cancels_no_watch(client, api):
    stream = await sharing(api)
    Requests(client).error_for = lambda start: start == b"w/" and Compacted(0)
    assert await stream.revisions_until(revision := await client.set(KEYS[1], "")) == [revision]
    assert not api._feeds.shared.members


@with_api
async def test_narrower_permissions_cancel_only_the_forbidden_watches(client, api, monkeypatch):
    monkeypatch.setattr(shared_feed, "PAUSE_SECONDS", 0)
    stream, requests = await sharing(api), Requests(client)
    requests.error_for = lambda start: start in (b"w/", KEYS[0]) and PermissionDenied("not yours")
    await client.set(KEYS[0], "secret")
    canceled = await stream.next()
    assert (canceled.watch_id, canceled.cancel_reason, len(canceled.events)) == (0, DENIED, 0)
    requests.watched.clear()
    for _ in range(2):
        assert await stream.revisions_until(revision := await client.set(KEYS[1], "")) == [revision]
    assert (b"w/", False, False) not in requests.watched, "nodes log each denial"


@with_api
async def test_the_prefix_widens_without_losing_an_event(client, api):
    stream = await sharing(api)
    written = []
    for number in range(4):
        written.append(await client.set(KEYS[0], ""))
        await watching(api, b"x/%d" % number)
    assert api._feeds.shared.selection[:2] == (b"", None)
    assert await stream.revisions_until(written[-1]) == written


@pytest.mark.parametrize("changed", ["other", "w/unwatched"])
@with_api
async def test_members_get_progress_on_request_and_after_a_compaction(client, api, changed):
    stream = await sharing(api)
    revision = await client.set("other", "")
    few = await watching(api, KEYS[0])
    few.send(progress_request={})
    response = await few.next()
    assert (response.watch_id, response.header.revision) == (NO_WATCH, revision)
    notified = await watching(api, KEYS[1], progress_notify=True)
    revision = await client.set(changed, "")
    await until(lambda: changed == "other" or api._feeds.shared.revision == revision)
    await call(api, "kv/compaction", revision=revision)
    assert (await asyncio.wait_for(notified.next(), 5)).header.revision == revision
    await stream.responses.aclose()


@with_api
async def test_a_wider_prefix_is_not_live_until_the_nodes_have_permitted_it(client, api, monkeypatch):
    await sharing(api)
    shared = api._feeds.shared
    monkeypatch.setattr(shared, "follow", lambda *_, **__: asyncio.Event().wait())
    for number in range(4):
        await watching(api, b"x/%d" % number)
    assert shared.selection[:2] == (b"", None)
    assert not shared.revision_for(txn.key("forbidden"))


@with_api
async def test_a_feed_leaves_with_the_shared_revision_and_joins_with_its_request_for_progress(client, api):
    await sharing(api)
    shared, revision = api._feeds.shared, await client.set("other", "")
    await api._feeds.catch_up(revision)
    shared.discard(feed := next(iter(shared.members)))
    assert feed.revision == revision, "older revisions may be compacted"
    feed.advance_to(revision := await client.set("other", ""))
    assert shared.adopt(feed, is_quiet=True)
    await until(lambda: feed.revision == revision)


@with_api
async def test_a_huge_delete_reaches_a_prefix_watch_that_encloses_other_watches(client, api, monkeypatch):
    for name in ("MAX_CHANGED_KEYS", "MAX_SCANNED_CHANGES"):
        monkeypatch.setattr(f"zraft.statemachine.history.{name}", 10)
    for number in range(50):
        await client.set(f"w/z/{number:02}", "")
    await sharing(api)
    whole = await watching(api, b"w/", range_end=b"w0")
    deleted = await client.txn([], [txn.delete(txn.prefix("w/z/"))])
    await until(lambda: api._feeds.shared.revision == deleted.revision)
    last = await client.set(KEYS[3], "")
    assert await whole.revisions_until(last) == [deleted.revision] * 50 + [last]


@with_api
async def test_a_watched_load_of_large_values_leaves_the_shared_feed(client, api):
    await sharing(api)
    files, shared = await watching(api, b"w/file"), api._feeds.shared
    for _ in range(2):
        await client.set("w/file", value := bytes(shared_feed.BULK_BYTES + 1))
        assert (await files.next()).events[0].kv.value == value
        assert shared.state is State.KEYS_ONLY
    assert {feed.selection.start for feed in shared.members} == set(KEYS)


def write_at_once(client, keys):
    """Write a revision for each key, before any feed can run."""
    for key in keys:
        client.session.write(transaction(txn.txn([], [txn.put(key, "")]), "txn"))
    return client.machine.revision


@pytest.mark.parametrize("key", ["w/unwatched", "other"])
@pytest.mark.parametrize(("writes", "state"), [(10, State.LIVE), (20, State.PAUSED)])
@with_api
async def test_the_feeds_separate_if_the_shared_one_lags(client, api, monkeypatch, caplog, key, writes, state):
    stream = await sharing(api)
    monkeypatch.setattr("zraft.statemachine.history.MAX_SCANNED_CHANGES", 4)
    monkeypatch.setattr("zraft.client.watch.MAX_BATCH_BYTES", 0)
    monkeypatch.setattr(shared_feed, "MANY_KEYS", 3)
    monkeypatch.setattr(shared_feed, "MAX_LAG_CHANGES", 12)
    last = write_at_once(client, [KEYS[0], key] * (writes // 2) + [KEYS[0]])
    assert await stream.revisions_until(last) == list(range(last - writes, last + 1, 2))
    assert api._feeds.shared.state is state
    assert ("does not keep up" in caplog.text) == (state is State.PAUSED)


@with_api
async def test_after_dropped_revisions_the_shared_feed_continues_at_the_newest(client, api):
    requests, stream, shared = Requests(client), await sharing(api), api._feeds.shared
    last, skips = write_at_once(client, ["other"] * 10 + [KEYS[2]]), []

    def drop_next_revision(start):
        if start == b"w/" and shared.revision < last:
            skips.append(shared.revision)
            return Compacted(shared.revision + 1)

    requests.error_for = drop_next_revision
    assert await stream.revisions_until(last) == [last]
    await until(lambda: shared.state is State.LIVE)
    assert len(set(skips)) == 1


@with_api
async def test_a_write_during_the_search_for_changed_members_is_not_skipped(client, api, monkeypatch):
    stream, shared = await sharing(api), api._feeds.shared
    search, written = shared._release_changed, []

    async def write_and_search(group, revision):
        # Through the gateway, which then knows a newer revision than the search covers.
        written.append((await call(api, "kv/put", key=KEYS[1])).header.revision)
        await search(group, revision)

    monkeypatch.setattr(shared, "_release_changed", write_and_search)
    shared._enter(State.SKIPPING)
    await until(lambda: shared.state is not State.SKIPPING)
    last = await client.set(KEYS[1], "")
    assert await stream.revisions_until(last) == [written[0], last]


@pytest.mark.parametrize("state", [State.LIVE, State.SKIPPING])
@with_api
async def test_a_revocation_that_is_reported_only_once_ends_all_watches(client, api, state):
    stream, shared = await sharing(api), api._feeds.shared
    separate = await watching(api, b"x")
    errors = [with_reason(PermissionDenied("revoked"), Reason.CREDENTIALS_UNKNOWN)]

    def error_for(start):
        if errors and start == (b"w/" if state is State.LIVE else KEYS[0]) and shared.state is state:
            return errors.pop()
        return errors and start == b"w/" and Compacted(shared.revision + 1)

    Requests(client).error_for = error_for
    assert {(await each.next()).cancel_reason for each in [stream] * len(KEYS) + [separate]} == {DENIED}
    assert (shared.state, shared.denied_prefixes) == (State.OFF, set())


@pytest.mark.parametrize("key", [KEYS[0], b"unshared"])
@with_api
async def test_a_progress_request_notifies_only_its_stream(client, api, monkeypatch, key):
    await sharing(api)
    asking, other = await watching(api, key), await watching(api, key, progress_notify=True)
    notified = asyncio.create_task(other.next())

    async def request_progress():
        revision = await client.set("other", "")
        asking.send(progress_request={})
        assert (await asking.next()).header.revision == revision
        return revision

    for _ in range(3):
        await request_progress()
    assert not notified.done()
    assert not any(each.is_awaited for feed in api._feeds._all() for each in feed.subscriptions)
    later = subscriptions.monotonic() + subscriptions.REPORT_SECONDS
    monkeypatch.setattr(subscriptions, "monotonic", lambda: later)
    assert await request_progress() == (await notified).header.revision, "requests must not suppress periodic reports"


@with_api
async def test_a_revocation_also_ends_a_watch_whose_buffer_is_full(client, api, monkeypatch):
    monkeypatch.setattr(subscriptions, "MAX_BUFFERED_BYTES", 1)
    slow, other = await watching(api, b"slow"), await watching(api, b"x")
    for _ in range(2):
        await api._feeds.catch_up(await client.set("slow", ""))
    revoked = with_reason(PermissionDenied("revoked"), Reason.CREDENTIALS_UNKNOWN)
    Requests(client).error_for = lambda start: start == b"x" and revoked
    assert (await other.next()).cancel_reason == DENIED
    assert [(await slow.next()).cancel_reason for _ in range(2)] == ["", DENIED]


@with_api
async def test_no_feed_joins_while_revisions_are_skipped(client, api, monkeypatch):
    await sharing(api)
    shared = api._feeds.shared
    monkeypatch.setattr(shared, "_skip", asyncio.Event().wait)
    shared._enter(State.SKIPPING)
    await watching(api, b"w/new")
    assert len(shared.members) == len(KEYS), "the search for changed members would miss it"


@pytest.mark.parametrize(("state", "reports"), [(State.LIVE, [True]), (State.KEYS_ONLY, [])])
@with_api
async def test_an_empty_batch_from_the_node_is_reported_except_in_a_bulk_load(client, api, monkeypatch, state, reports):
    await sharing(api)
    shared, woken = api._feeds.shared, []
    shared.state, shared.wanted = state, 0
    monkeypatch.setattr(shared, "wake", woken.append)
    await shared._take(ChangeBatch([], shared.revision))
    assert woken == reports


def test_a_split_batch_respects_a_progress_request_and_frees_the_buffer():
    subscription = subscriptions.Subscription(subscriptions.Selection(b"", None, 1), 1, 0, lambda: None)
    changes = [Change(b"k", bytes(100_000), revision, 1, revision) for revision in range(1, 8)]
    assert subscription.offer(subscriptions.batch_of(ChangeBatch(changes[:6], 6)))
    assert [len(subscription.take(limit).events) for limit in (1, 6)] == [1, 2]
    assert subscription.offer(subscriptions.batch_of(ChangeBatch(changes[6:], 7)))
