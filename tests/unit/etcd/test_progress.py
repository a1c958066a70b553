"""A progress request on a stream with many watches: its cost, and that it covers exactly the events before it."""

import asyncio
import random
from unittest.mock import AsyncMock

import pytest

from tests.unit.etcd.memory_client import with_api
from tests.unit.etcd.watch_client import Stream
from zraft import ChangeBatch, txn
from zraft.errors import Compacted, InvalidRequest, PermissionDenied
from zraft.etcd import errors, feeds, progress
from zraft.etcd.watches import NO_WATCH
from zraft.protocol.codec import Query, decode_query
from zraft.protocol.kinds import RequestKind
from zraft.protocol.permissions import Permissions
from zraft.protocol.rejections import Reason, with_reason

COUNT = 12
KEYS = [b"k/%02d" % number for number in range(COUNT)]


class Polls:
    """Records the ranges that are polled. Long polls return only errors, so every event must come from a poll."""

    def __init__(self, client, monkeypatch, prefixes=()):
        monkeypatch.setattr(feeds, "BURST_FEEDS", 1000)
        self.ranges = []
        self.before_poll = lambda: None
        header = Permissions("team", prefixes, ()).header if prefixes else b""
        execute = client._execute

        async def restricted(step):
            try:
                return await execute(step._replace(body=header + step.body))
            except InvalidRequest as error:
                raise PermissionDenied(str(error)) from None

        async def recording(step, *arguments):
            kind = getattr(step, "kind", None)
            if kind is not None and kind.is_watch:
                await restricted(step)
                return ChangeBatch([], client.machine.revision)  # `MemoryClient` keeps waiting
            if kind is RequestKind.READ and (query := decode_query(step.body))[0] == Query.CHANGES:
                self.ranges.append(tuple(query[1][1:3]))
                self.before_poll()
                return await restricted(step)
            return await execute(step, *arguments)

        client._execute = recording


def subscriptions(api):
    return [each for (feed,) in api._feeds._feeds.values() for each in feed.subscriptions]


async def watching_all(api, keys, *others):
    stream = Stream(api)
    for request in (*({"key": key} for key in keys), *others):
        stream.send(create_request=request)
        assert (await stream.next()).created
    return stream


async def until_progress(stream, pause_seconds=0):
    """Request progress. Return its revision, and the (watch id, revision) of the events before it."""
    stream.send(progress_request={})
    events = []
    while (response := await stream.next()).watch_id != NO_WATCH:
        events += [(response.watch_id, event.kv.mod_revision) for event in response.events]
        await asyncio.sleep(pause_seconds)
    return response.header.revision, sorted(events)


@with_api
async def test_only_the_watches_with_changes_are_polled(client, api, monkeypatch):
    polls = Polls(client, monkeypatch)
    await client.set("k/07", "before the watches")
    stream = await watching_all(api, KEYS, {"key": b"p/", "range_end": b"p0"}, {"key": b"x", "range_end": b"\0"})
    between = await client.set("k/00-unwatched", "")
    polls.before_poll = lambda: [each.on_change() for each in subscriptions(api)]  # as when idle feeds report
    assert await until_progress(stream) == (between, [])
    assert polls.ranges == [(b"k/00", None)]

    polls.ranges.clear()
    written = [await client.set("k/03", ""), await client.set("p/a", ""), await client.set("z", "")]
    await client.delete("k/07")
    last = await client.set("p0", "")
    assert await until_progress(stream) == (last, [(3, written[0]), (7, last - 1), (12, written[1]), (13, written[2])])
    assert sorted(start for start, _ in polls.ranges) == [b"k/00", b"k/03", b"k/07", b"p/", b"x"]


@with_api
async def test_a_scan_reads_on_until_it_reaches_the_revision(client, api, monkeypatch):
    polls = Polls(client, monkeypatch)
    stream = await watching_all(api, KEYS)
    monkeypatch.setattr("zraft.statemachine.history.MAX_SCANNED_CHANGES", 2)
    for _ in range(3):
        await client.set("k/00-unwatched", "")
    revision = await client.set("k/11", "")
    assert await until_progress(stream) == (revision, [(11, revision)])
    assert {start for start, _ in polls.ranges} == {b"k/00", b"k/11"}


@with_api
async def test_a_restricted_identity_is_denied_once_and_then_scans_each_prefix(client, api, monkeypatch):
    prefixes = b"a/", b"team/x/", b"team/z/"
    polls = Polls(client, monkeypatch, prefixes)
    stream = await watching_all(api, [prefix + key for prefix in prefixes for key in KEYS])
    for denials in (2, 0):
        polls.ranges.clear()
        revision = await client.set("team/z/k/01", "")
        assert await until_progress(stream) == (revision, [(2 * COUNT + 1, revision)])
        assert len(polls.ranges) == denials + len(prefixes) + 1


@with_api
async def test_a_revocation_is_not_remembered_as_a_denied_prefix(client, api, monkeypatch):
    stream, revoked = await watching_all(api, KEYS), with_reason(PermissionDenied("no"), Reason.CREDENTIALS_UNKNOWN)
    await client.set("other", "")
    monkeypatch.setattr(progress, "_changed_keys", scan := AsyncMock(side_effect=revoked))
    await until_progress(stream)
    assert scan.called and not api._feeds.shared.denied_prefixes


@with_api
async def test_all_watches_are_polled_if_the_scan_fails(client, api, monkeypatch):
    polls = Polls(client, monkeypatch)
    stream = await watching_all(api, KEYS)
    revision = await client.set("k/05", "")
    monkeypatch.setattr(progress, "_changed_keys", AsyncMock(side_effect=Compacted(revision)))
    assert await until_progress(stream) == (revision, [(5, revision)])
    assert len(polls.ranges) == COUNT


@with_api
async def test_a_scan_of_another_cluster_advances_no_watch(client, api, monkeypatch):
    polls = Polls(client, monkeypatch)
    stream = await watching_all(api, KEYS)
    await client.set("other", "")
    polls.before_poll = lambda: monkeypatch.setattr(type(api._store.adapter), "cluster_id", 0xAA)
    await until_progress(stream)
    assert len(polls.ranges) == 1 + COUNT


@with_api
async def test_a_scan_does_not_hide_a_compacted_start(client, api, monkeypatch):
    for _ in range(4):
        revision = await client.set("other", "")
    await client.compact_history(revision)
    started = asyncio.Event()
    monkeypatch.setattr(feeds._Burst, "wait_to_start", lambda _: started.wait())
    stream = await watching_all(api, [], *({"key": key, "start_revision": 2} for key in KEYS))
    stream.send(progress_request={})
    asyncio.get_running_loop().call_later(0.05, started.set)
    assert [(await stream.next()).compact_revision for _ in KEYS] == [revision] * COUNT


@with_api
async def test_progress_follows_the_events_that_wait_for_a_slow_client(client, api):
    stream = await watching_all(api, KEYS)
    written = []
    for _ in range(5):
        written.append(await client.set(KEYS[0], ""))
        while subscriptions(api)[0].revision < written[-1]:
            await asyncio.sleep(0.005)
    assert await until_progress(stream, pause_seconds=0.01) == (written[-1], [(0, each) for each in written])


@with_api
async def test_a_watch_that_fails_during_a_progress_request_is_canceled_after_it(client, api, monkeypatch):
    def fail_an_advanced_watch():
        if quiet.revision == revision:
            api._feeds.detach(quiet)
            quiet.error = errors.Compacted(revision)
            quiet.on_change()

    polls = Polls(client, monkeypatch)
    stream = await watching_all(api, KEYS)
    quiet, revision = subscriptions(api)[0], await client.set(KEYS[1], "")
    polls.before_poll = fail_an_advanced_watch
    assert await until_progress(stream) == (revision, [(1, revision)])
    assert (await stream.next()).compact_revision == revision


@pytest.mark.slow
@pytest.mark.parametrize("seed", range(2))
@with_api
async def test_progress_is_exact_while_keys_change(client, api, monkeypatch, seed):
    monkeypatch.setattr("zraft.etcd.subscriptions.MAX_BUFFERED_BYTES", 1000)
    monkeypatch.setattr(progress, "MIN_SCANNED", 2)
    rng = random.Random(seed)
    stream = await watching_all(api, KEYS, {"key": KEYS[2], "range_end": KEYS[5]})
    expected, received = [], []

    async def write():
        while True:
            at = rng.randrange(COUNT)
            expected.append((at, revision := client.machine.revision + 1))
            expected.extend([(COUNT, revision)] * (2 <= at < 5))
            await client.set(KEYS[at], "")
            for _ in range(rng.choice([0, 5, 30])):
                await asyncio.sleep(0)

    writer = asyncio.create_task(write())
    for _ in range(40):
        revision, events = await until_progress(stream)
        received += events
        assert sorted(received) == sorted(each for each in expected if each[1] <= revision)
    writer.cancel()


@pytest.mark.parametrize("revisions, keys, scans", [(30, 1, 0), (10, 10, 1)])
@with_api
async def test_few_watches_around_busy_keys_are_polled_instead(client, api, monkeypatch, revisions, keys, scans):
    polls = Polls(client, monkeypatch)
    stream = await watching_all(api, KEYS)
    monkeypatch.setattr(progress, "CHANGES_PER_POLL", 2)
    monkeypatch.setattr("zraft.statemachine.history.MAX_SCANNED_CHANGES", 30)
    for _ in range(revisions):
        await client.txn([], [txn.put(f"k/05-busy/{number}", "") for number in range(keys)])
    revision = await client.set(KEYS[3], "")
    assert await until_progress(stream) == (revision, [(3, revision)])
    assert polls.ranges.count((KEYS[0], KEYS[-1] + b"\0")) == scans


@pytest.mark.parametrize("range_end", [b"z", b"\0"])
@with_api
async def test_a_scan_covers_a_range_that_contains_the_later_watches(client, api, monkeypatch, range_end):
    Polls(client, monkeypatch)
    stream = await watching_all(api, KEYS, {"key": b"a", "range_end": range_end})
    revision = await client.set("x", "")
    assert await until_progress(stream) == (revision, [(COUNT, revision)])


@with_api
async def test_a_scan_starts_at_the_watch_that_is_furthest_behind(client, api, monkeypatch):
    Polls(client, monkeypatch)
    stream = await watching_all(api, KEYS)
    written = await client.set(KEYS[0], "")
    stream.send(create_request={"key": b"later"})
    assert (await stream.next()).created
    revision = await client.set("other", "")
    assert await until_progress(stream) == (revision, [(0, written)])


@with_api
async def test_a_scan_does_not_fetch_a_huge_delete_between_the_watches(client, api, monkeypatch):
    for name in ("MAX_CHANGED_KEYS", "MAX_SCANNED_CHANGES"):
        monkeypatch.setattr(f"zraft.statemachine.history.{name}", 10)
    for number in range(50):
        await client.set(f"k/05-many/{number}", "")
    polls = Polls(client, monkeypatch)
    stream = await watching_all(api, KEYS)
    await client.txn([], [txn.delete(txn.prefix("k/05-many/"))])
    revision = await client.set(KEYS[3], "")
    assert await until_progress(stream) == (revision, [(3, revision)])
    assert polls.ranges.count((KEYS[0], KEYS[-1] + b"\0")) == 1


@with_api
async def test_a_scan_gives_up_on_a_revision_that_the_cluster_does_not_have(client, api, monkeypatch):
    polls = Polls(client, monkeypatch)
    await watching_all(api, KEYS)
    revision = await client.set("other", "")
    await progress.advance_quiet(api._feeds, subscriptions(api), revision + 1)
    assert len(polls.ranges) == 2
    assert max(each.revision for each in subscriptions(api)) < revision
