"""Tracks whether the cluster has a leader, for requests with etcd's require-leader flag."""

from __future__ import annotations

import asyncio
from math import inf
from time import monotonic

from zraft import AsyncClient
from zraft.errors import Closed, Unavailable, ZraftError
from zraft.etcd.errors import no_leader

CHECK_SECONDS = 1.0
"""The timeout of a check, and how long its success is cached. An ordinary election is shorter, and fails nothing."""

RETRY_SECONDS = 0.05


class LeaderCheck:
    """A check that all requests share. It runs on demand, and continuously while there is no leader."""

    def __init__(self, client: AsyncClient) -> None:
        self._client = client
        self._valid_until = -inf
        self._is_lost = False
        self._decided = asyncio.Event()
        self._task: asyncio.Task[None] | None = None

    async def require(self) -> None:
        """Raise `EtcdError` if there is no reachable leader."""
        if monotonic() < self._valid_until:
            return
        if self._task is None or self._task.done():
            self._decided.clear()
            self._task = asyncio.create_task(self._check())
        await self._decided.wait()
        if self._is_lost:
            raise no_leader()

    async def monitor(self) -> None:
        """Wait until there is no reachable leader, and then raise `EtcdError`."""
        while True:
            await self.require()
            await asyncio.sleep(CHECK_SECONDS)

    async def _check(self) -> None:
        try:
            # A read also times out if the leader is merely overloaded.
            if not await self._can_read() and not await self._is_leader_reported():
                self._is_lost = True
                self._decided.set()
                while not await self._can_read():
                    await asyncio.sleep(RETRY_SECONDS)
        except ZraftError:
            pass  # the request itself reports rejected credentials or a closed client
        finally:
            self._is_lost, self._valid_until = False, monotonic() + CHECK_SECONDS
            self._decided.set()

    async def _can_read(self) -> bool:
        try:
            await self._client.revision(timeout=CHECK_SECONDS)
        except Closed:
            raise
        except Unavailable:
            return False
        return True

    async def _is_leader_reported(self) -> bool:
        return any(report.get("role") == "leader" for report in await self._client.status(all_members=True))
