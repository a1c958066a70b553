"""The Watch service, which multiplexes watches over one bidirectional stream."""

from __future__ import annotations

import asyncio
from collections.abc import AsyncIterator, Callable, Coroutine
from typing import Any

from zraft import Change
from zraft.client.aio import AsyncWatch
from zraft.etcd.errors import Compacted, no_leader
from zraft.etcd.ranges import key_value, keys_of
from zraft.etcd.rpc_pb2 import Event, KeyValue, WatchCreateRequest, WatchRequest, WatchResponse
from zraft.etcd.store import GatewayStore

NOTIFY_S = 600.0
"""The interval between progress notifications for an idle watch with `progress_notify`."""

SILENCE_S = 15.0
"""A watch that requires a leader fails after this long without a response, so that its client leaves a partitioned
gateway. A healthy cluster responds about every 5 seconds, even without changes.
"""

MAX_QUEUED_RESPONSES = 16
"""The number of responses buffered for a slow client. Watches pause while the buffer is full."""

NO_WATCH = -1


class _Watch:
    """An active watch. All changes up to revision `position` have been delivered."""

    def __init__(self, source: AsyncWatch) -> None:
        self.source = source
        self.position = source.revision
        self.task: asyncio.Task[None] | None = None


class WatchStream:
    """The watches of one stream. With `needs_leader`, the stream fails if the cluster stops responding."""

    def __init__(self, store: GatewayStore, needs_leader: bool) -> None:
        self._store = store
        self._timeout_s = SILENCE_S if needs_leader else None
        self._responses: asyncio.Queue[WatchResponse | Exception | None] = asyncio.Queue(MAX_QUEUED_RESPONSES)
        self._watches: dict[int, _Watch] = {}
        self._moved = asyncio.Condition()  # notified when a watch advances or is removed
        self._asked_revision = 0  # a progress request waits until all watches reach this revision
        self._next_id = 0
        self._tasks: set[asyncio.Task[None]] = set()

    async def responses(self, requests: AsyncIterator[WatchRequest]) -> AsyncIterator[WatchResponse]:
        """Yield responses until the request stream ends. Raises `EtcdError`."""
        self._start(self._read, requests)
        try:
            while (response := await self._responses.get()) is not None:
                if isinstance(response, Exception):
                    raise response
                yield response
        finally:
            for task in self._tasks:
                task.cancel()
            for watch in self._watches.values():
                await watch.source.close()

    def _start(self, work: Callable[..., Coroutine[Any, Any, None]], *args: Any) -> asyncio.Task[None]:
        async def reporting() -> None:
            try:
                await work(*args)
            except Exception as error:  # any failure must reach the client, so that it reconnects
                await self._responses.put(error)

        task = asyncio.create_task(reporting())
        self._tasks.add(task)
        task.add_done_callback(self._tasks.discard)
        return task

    async def _read(self, requests: AsyncIterator[WatchRequest]) -> None:
        async for request in requests:
            kind = request.WhichOneof("request_union")
            if kind == "create_request":
                await self._create(request.create_request)
            elif kind == "cancel_request":
                await self._cancel(request.cancel_request.watch_id)
            elif kind == "progress_request":
                self._start(self._send_progress)
        await self._responses.put(None)

    async def _create(self, request: WatchCreateRequest) -> None:
        header = self._store.header(await self._store.ask(self._store.client.revision))
        keys = keys_of(request.key or b"\0", request.range_end)
        reason = ""
        if keys.end is not None and keys.end <= keys.start:
            reason = "mvcc: watcher range is empty"
        elif request.start_revision < 0:
            reason = Compacted().message
        elif request.watch_id and request.watch_id in self._watches:
            reason = "mvcc: duplicate watch ID provided on the WatchStream"
        if reason:
            await self._responses.put(
                WatchResponse(header=header, watch_id=NO_WATCH, created=True, canceled=True, cancel_reason=reason)
            )
            return
        watch_id = request.watch_id or self._new_id()
        first = request.start_revision or header.revision + 1
        source = await self._store.ask(
            self._store.client.watch,
            keys,
            since=min(first - 1, header.revision),  # never in the future; `_follow` skips changes before `first`
            previous=request.prev_kv,
            puts=WatchCreateRequest.NOPUT not in request.filters,
            deletes=WatchCreateRequest.NODELETE not in request.filters,
        )
        watch = self._watches[watch_id] = _Watch(source)
        await self._responses.put(WatchResponse(header=header, watch_id=watch_id, created=True))
        watch.task = self._start(self._follow, watch_id, watch, request)

    def _new_id(self) -> int:
        while self._next_id in self._watches:
            self._next_id += 1
        self._next_id += 1
        return self._next_id - 1

    async def _follow(self, watch_id: int, watch: _Watch, request: WatchCreateRequest) -> None:
        clock = asyncio.get_running_loop().time
        sent_at = clock()
        try:
            while True:
                if watch.position < self._asked_revision:
                    watch.source.request_progress()
                batch = await self._store.ask(watch.source.next_batch, self._timeout_s)
                if batch is None:
                    raise no_leader()
                events = [_event(change) for change in batch.changes if change.revision >= request.start_revision]
                if events or (request.progress_notify and clock() > sent_at + NOTIFY_S):
                    sent_at = clock()
                    header = self._store.header(batch.revision)
                    await self._responses.put(WatchResponse(header=header, watch_id=watch_id, events=events))
                watch.position = batch.revision
                await self._notify_moved()
        except Compacted as error:
            await self._remove(watch_id)
            header = self._store.header()
            header.ClearField("revision")
            await self._responses.put(
                WatchResponse(header=header, watch_id=watch_id, canceled=True, compact_revision=error.oldest)
            )

    async def _cancel(self, watch_id: int) -> None:
        watch = self._watches.get(watch_id)
        if watch is not None and watch.task is not None:
            watch.task.cancel()
            await self._remove(watch_id)
            await self._responses.put(WatchResponse(header=self._store.header(), watch_id=watch_id, canceled=True))

    async def _remove(self, watch_id: int) -> None:
        await self._watches.pop(watch_id).source.close()
        await self._notify_moved()

    async def _notify_moved(self) -> None:
        async with self._moved:
            self._moved.notify_all()

    async def _send_progress(self) -> None:
        """Send a progress notification once all watches have reached the current revision."""
        revision = await self._store.ask(self._store.client.revision)
        self._asked_revision = max(revision, self._asked_revision)
        for watch in self._watches.values():
            if watch.position < revision:
                watch.source.request_progress()
        async with self._moved:
            await self._moved.wait_for(lambda: all(watch.position >= revision for watch in self._watches.values()))
        await self._responses.put(WatchResponse(header=self._store.header(revision), watch_id=NO_WATCH))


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
