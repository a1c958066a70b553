"""Shares one zraft watch, a feed, among all etcd watches that select the same changes.

A feed never waits for a client. It drops a subscription whose buffer is full, and that subscription resumes from the
cluster's history once its client has caught up. Feeds of one selection merge when they meet.
"""

from __future__ import annotations

import asyncio
from bisect import bisect_right
from collections import deque
from collections.abc import Callable, Sequence
from contextlib import suppress
from operator import attrgetter
from time import monotonic
from typing import NamedTuple

from zraft import Change
from zraft.client.aio import AsyncWatch
from zraft.client.values import ChangeBatch
from zraft.etcd.errors import ClusterReplaced, Compacted
from zraft.etcd.load import MANY_KEYS, Load
from zraft.etcd.ranges import key_value
from zraft.etcd.rpc_pb2 import Event, KeyValue, ResponseHeader, WatchResponse
from zraft.etcd.store import GatewayStore
from zraft.protocol.query_schema import WatchDetails
from zraft.txn import Keys

MAX_BUFFERED_BYTES = 512 * 1024
"""A subscription accepts no further batch while it buffers this much."""

_EVENT_OVERHEAD_BYTES = 512

CATCH_UP_SECONDS = 1.0
"""How long a compaction waits for the feeds that it would overtake. 0.2.0 nodes would cancel them."""

BURST_FEEDS = 32
BURST_SECONDS = 0.25
BURST_PAUSE_SECONDS = 1.0

_revision_of = attrgetter("kv.mod_revision")


class Selection(NamedTuple):
    """Which changes a watch receives, and whether they include the previous entry."""

    start: bytes
    end: bytes | None
    previous: bool
    puts: bool
    deletes: bool


class EventBatch(NamedTuple):
    """Events in revision order, complete up to `revision`. Subscriptions share them, so they must not be modified."""

    events: Sequence[Event]
    revision: int
    size_bytes: int = 0


class Subscription:
    """The buffered events of one watch, from revision `first` on. `on_change` is called when there is news.

    `header` is that of the watch's creation. All events up to `revision`, which can be ahead of the feed, have been
    received. If `error` is set, no more will follow the buffered ones.
    """

    def __init__(self, selection: Selection, first: int, header: ResponseHeader, on_change: Callable[[], None]) -> None:
        current = header.revision
        self.selection = selection
        self.cluster_id = header.cluster_id
        self.first = first
        self.revision = min(first - 1, current)  # zraft rejects a watch from a future revision
        self.is_established = first > current  # whether `first` is known to have been in the history
        self.batches: deque[EventBatch] = deque()
        self.error: Exception | None = None
        self.feed: _Feed | None = None
        self.on_change = on_change
        self._buffered_bytes = 0

    def is_idle_at(self, revision: int) -> bool:
        """Whether the subscription has a feed, and no news after `revision`."""
        return self.revision == revision and self.feed is not None and not self.batches

    def offer(self, batch: EventBatch) -> bool:
        """Buffer the events of `batch` that are new. Return False if the buffer is full."""
        if batch.revision < self.revision:
            return True
        events, known = batch.events, max(self.revision, self.first - 1)
        if events and _revision_of(events[0]) <= known:
            batch = batch._replace(events=events[bisect_right(events, known, key=_revision_of) :])
        if batch.events:
            if self._buffered_bytes >= MAX_BUFFERED_BYTES:
                return False
            self.batches.append(batch)
            self._buffered_bytes += batch.size_bytes
        self.revision, self.is_established = batch.revision, True
        self.on_change()
        return True

    def take(self, limit: int | None) -> EventBatch | None:
        """Remove and return the oldest buffered events, but none after revision `limit`."""
        if not self.batches:
            return None
        batch = self.batches[0]
        if limit is not None and batch.revision > limit:
            count = bisect_right(batch.events, limit, key=_revision_of)
            if not count:
                return None
            if count < len(batch.events):
                self.batches[0] = batch._replace(events=batch.events[count:])
                return EventBatch(batch.events[:count], limit)
            batch = batch._replace(revision=limit)
        self._buffered_bytes -= self.batches.popleft().size_bytes
        return batch


class _Feed:
    """One zraft watch. None of its subscriptions is behind `revision`."""

    task: asyncio.Task[None]

    def __init__(self, selection: Selection, revision: int, is_established: bool) -> None:
        self.selection = selection
        self.revision = revision
        self.starts_established = is_established
        # The feed polls without waiting until it reaches this revision. Its first response establishes it.
        self.wanted = 0 if is_established else revision + 1
        self.subscriptions: dict[Subscription, None] = {}
        self.source: AsyncWatch | None = None

    def advance_to(self, revision: int) -> None:
        """Make the feed reach `revision`, which must not be in the future, even if its keys do not change."""
        if self.source is not None and self.wanted <= self.revision < revision:
            self.source.request_progress()
        self.wanted = max(self.wanted, revision)


class _Burst:
    """Starts feeds in groups while a client opens many watches, so that they share messages and quorum checks.

    Go clients wait for each watch before they open the next, so each feed would make its own round trips, and delay the
    next watch. After `BURST_FEEDS`, feeds start together every `BURST_SECONDS`. A pause ends the burst, and so does a
    feed that stops: the short watches of lock waiters must not be delayed.
    """

    def __init__(self) -> None:
        self._count = 0
        self._ends_at = 0.0
        self._group: asyncio.Event | None = None

    async def wait_to_start(self) -> None:
        if monotonic() >= self._ends_at:
            self.end()
        self._ends_at = monotonic() + BURST_PAUSE_SECONDS
        self._count += 1
        if self._count <= BURST_FEEDS:
            return
        if self._group is None or self._group.is_set():
            self._group = asyncio.Event()
            asyncio.get_running_loop().call_later(BURST_SECONDS, self._group.set)
        await self._group.wait()

    def end(self) -> None:
        self._count = 0


class Feeds:
    """The feeds of one store."""

    def __init__(self, store: GatewayStore, load: Load) -> None:
        self.store = store
        self.load = load
        self.denied_prefixes: set[bytes] = set()  # see `zraft.etcd.progress`
        self._feeds: dict[Selection, list[_Feed]] = {}  # oldest first
        self._advanced = asyncio.Event()
        self._burst = _Burst()

    def admits(self, selection: Selection) -> bool:
        """Return whether the identity's shares have room for another watch of `selection`."""
        return self.load.admits_watch(is_distinct=selection not in self._feeds)

    def attach(self, subscription: Subscription) -> _Feed:
        """Return the subscription's feed. If it has none, add it to one that has not passed it, or start one."""
        if subscription.feed is None:
            feed = self._oldest_feed(subscription.selection, subscription.revision)
            if feed is None:
                feed = _Feed(subscription.selection, subscription.revision, subscription.is_established)
                feed.task = asyncio.create_task(self._run(feed))
                self._feeds.setdefault(feed.selection, []).append(feed)
                self.load.distinct_watches.add(1)
            feed.subscriptions[subscription] = None
            subscription.feed = feed
        return subscription.feed

    def detach(self, subscription: Subscription) -> None:
        """Remove the subscription from its feed, and stop the feed if that was the last one."""
        feed, subscription.feed = subscription.feed, None
        if feed is None:
            return
        del feed.subscriptions[subscription]
        if not feed.subscriptions:
            feed.task.cancel()
            self._burst.end()
            self._feeds[feed.selection].remove(feed)
            self.load.distinct_watches.add(-1)
            if not self._feeds[feed.selection]:
                del self._feeds[feed.selection]
            self._advanced.set()

    async def catch_up(self, revision: int) -> None:
        """Wait briefly for all feeds to reach `revision`, so that compacting it does not cancel their watches."""
        if not self._feeds:
            return
        revision = min(revision, await self.store.ask(self.store.client.revision))

        async def wait() -> None:
            while behind := [feed for feeds in self._feeds.values() for feed in feeds if feed.revision < revision]:
                for feed in behind:
                    feed.advance_to(revision)
                self._advanced.clear()
                await self._advanced.wait()

        with suppress(asyncio.TimeoutError):
            await asyncio.wait_for(wait(), CATCH_UP_SECONDS)

    def _oldest_feed(self, selection: Selection, revision: int) -> _Feed | None:
        # The oldest feed is the most likely to be up to date, so replays join live watches and not the reverse.
        return next((feed for feed in self._feeds.get(selection, ()) if feed.revision <= revision), None)

    async def _run(self, feed: _Feed) -> None:
        try:
            try:
                await self._follow(feed)
            except ClusterReplaced as replaced:
                replaced.oldest = await self._oldest_revision(feed.selection)
                raise
        except Exception as error:  # any failure must reach the clients, so that they reconnect
            for subscription in list(feed.subscriptions):
                self.detach(subscription)
                # A subscription that is ahead of its feed may not need the compacted revisions.
                if type(error) is not Compacted or subscription.revision == feed.revision:
                    subscription.error = error
                subscription.on_change()

    async def _open(self, feed: _Feed) -> AsyncWatch:
        start, end, previous, puts, deletes = feed.selection
        details = WatchDetails(previous, puts=puts, deletes=deletes, established=feed.starts_established)
        return self.store.adapter.watch_from(start, end, details, feed.revision)

    async def _follow(self, feed: _Feed) -> None:
        await self._burst.wait_to_start()
        ask = self.store.ask_until_available
        source = feed.source = await ask(self._open, feed)
        try:
            while feed.subscriptions:
                if feed.revision < feed.wanted:
                    source.request_progress()
                changes = await ask(source.next_batch, None)
                assert changes is not None  # there is no timeout
                self._publish(feed, await self.load.compute(len(changes.changes) > MANY_KEYS, _batch_of, changes))
        finally:
            await source.close()

    def _publish(self, feed: _Feed, batch: EventBatch) -> None:
        feed.revision = batch.revision
        self._advanced.set()
        merges = self._oldest_feed(feed.selection, feed.revision) is not feed
        for subscription in list(feed.subscriptions):
            if not subscription.offer(batch):
                self.detach(subscription)
            elif merges:
                self.detach(subscription)
                self.attach(subscription).advance_to(feed.wanted)

    async def _oldest_revision(self, selection: Selection) -> int:
        """Return the oldest readable revision, which nodes report only when they reject an older one."""
        keys = Keys(selection.start, selection.end)
        try:
            await self.store.ask_until_available(self.store.client.range, keys, limit=0, revision=1)
        except Compacted as error:
            return error.oldest
        return 1


def _batch_of(changes: ChangeBatch) -> EventBatch:
    # One message holds the events in much less memory than a list of messages.
    holder = WatchResponse(events=map(_event, changes.changes))
    return EventBatch(holder.events, changes.revision, holder.ByteSize() + _EVENT_OVERHEAD_BYTES * len(holder.events))


def _event(change: Change) -> Event:
    previous = None if change.previous is None else key_value(change.previous)
    if change.value is None:
        kv = KeyValue(key=change.key, mod_revision=change.revision)
        return Event(type=Event.DELETE, kv=kv, prev_kv=previous)
    kv = KeyValue(
        key=change.key,
        value=change.value,
        create_revision=change.create_revision,
        mod_revision=change.revision,
        version=change.version,
        lease=change.lease,
    )
    return Event(kv=kv, prev_kv=previous)
