"""The LeaseKeepAlive method. Clients renew all their leases on one stream, so one renewal must not end it."""

from __future__ import annotations

import asyncio
from collections import deque
from collections.abc import AsyncIterator, Coroutine
from typing import Any

from zraft.etcd.errors import EtcdError, LeaseNotFound
from zraft.etcd.rpc_pb2 import LeaseKeepAliveRequest, LeaseKeepAliveResponse
from zraft.etcd.store import GatewayStore

MAX_CONCURRENT_REQUESTS = 1024
"""The number of requests that one stream may have in progress."""


class RenewalStream:
    """The renewals of one stream. With `needs_leader`, the stream fails when the cluster has no leader."""

    def __init__(self, store: GatewayStore, needs_leader: bool) -> None:
        self._store = store
        self._needs_leader = needs_leader
        self._first_lease: int | None = None
        self._is_shared = False

    async def responses(self, requests: AsyncIterator[LeaseKeepAliveRequest]) -> AsyncIterator[LeaseKeepAliveResponse]:
        """Renew concurrently, and yield the responses in request order. Raises `EtcdError`."""
        pending: deque[asyncio.Task[LeaseKeepAliveResponse]] = deque()
        slots = asyncio.Semaphore(MAX_CONCURRENT_REQUESTS)
        wakeup = asyncio.Event()

        def start(work: Coroutine[Any, Any, Any]) -> asyncio.Task[Any]:
            task = asyncio.create_task(work)
            task.add_done_callback(on_done)
            return task

        def on_done(task: asyncio.Task[Any]) -> None:
            if not task.cancelled():
                task.exception()  # only the first error is raised, and asyncio would log the others
            wakeup.set()

        async def read() -> None:
            async for request in requests:
                await slots.acquire()
                pending.append(start(self._renew(request)))

        reading = start(read())
        monitoring = start(self._store.leader.monitor()) if self._needs_leader else None
        try:
            while pending or not reading.done():
                if pending and pending[0].done():
                    yield pending.popleft().result()
                    slots.release()
                elif monitoring is not None and monitoring.done():
                    await monitoring  # it ends only with an error
                else:
                    wakeup.clear()
                    await wakeup.wait()
            await reading  # raises the error with which the requests ended, if any
        finally:
            for task in (reading, monitoring, *pending):
                if task is not None:
                    task.cancel()

    async def _renew(self, request: LeaseKeepAliveRequest) -> LeaseKeepAliveResponse:
        store = self._store
        if self._first_lease is None:
            self._first_lease = request.ID
        self._is_shared |= self._first_lease != request.ID
        try:
            lease = await store.ask_until_available(store.client.renew_lease, request.ID)
        except LeaseNotFound:
            pass
        except EtcdError:
            if not self._is_shared:
                raise  # no other lease is affected, and only an error can give the reason
            await store.ask_until_available(store.client.revision)  # revoked credentials fail the whole stream
        else:
            return LeaseKeepAliveResponse(header=store.header(lease.revision), ID=request.ID, TTL=int(lease.ttl))
        return LeaseKeepAliveResponse(header=store.header(), ID=request.ID)  # TTL 0 makes a client give up the lease
