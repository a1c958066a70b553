"""Checks passwords in threads, within bounds on CPU time, memory and waiting requests."""

from __future__ import annotations

import asyncio
import hmac
import os
from collections import Counter
from functools import partial

from zraft.auth.passwords import PasswordHash
from zraft.etcd.load import too_many_requests

MAX_HASHES = 2
"""The hashes computed at the same time. Each takes a core and 16 MiB."""

MAX_LOGINS = 4096
MAX_LOGINS_PER_HOST = 1024

MAX_RESULTS = 16_384
"""The cached results. Go clients log in for every stream, and after a rotation many keep sending the old password."""


class Logins:
    """Hosts take turns, so one that keeps sending a wrong password delays the others by only one hash."""

    def __init__(self) -> None:
        self._slots = asyncio.Semaphore(MAX_HASHES)
        self._pending: Counter[str] = Counter()
        self._total = 0
        self._turns: dict[str, asyncio.Lock] = {}
        self._results: dict[bytes, bool] = {}
        self._key = os.urandom(32)

    async def check(self, host: str, user: str, password: bytes, expected: PasswordHash | None) -> bool:
        """Return whether the password is correct. A user without a hash takes as long to reject. Raises `EtcdError`."""
        if self._total >= MAX_LOGINS or self._pending[host] >= MAX_LOGINS_PER_HOST:
            raise too_many_requests()
        self._total += 1
        self._pending[host] += 1
        try:
            async with self._turns.setdefault(host, asyncio.Lock()):
                return await self._check(user, password, expected or PasswordHash())
        finally:
            self._total -= 1
            self._pending[host] -= 1
            if not self._pending[host]:
                del self._pending[host], self._turns[host]

    async def _check(self, user: str, password: bytes, expected: PasswordHash) -> bool:
        # All unknown users have the same hash, so without the name a quick rejection would reveal that one is unknown.
        attempt = hmac.digest(self._key, repr((user, password, expected.digest)).encode(), "sha256")
        # The cache needs a slot too. Otherwise a client could try passwords without waiting for the hashes.
        await self._slots.acquire()
        if attempt in self._results:
            self._slots.release()
            return self._results[attempt]
        hashing = asyncio.get_running_loop().run_in_executor(None, expected.matches, password)
        hashing.add_done_callback(partial(self._finish, attempt))  # the thread continues if the client gives up
        return await asyncio.shield(hashing)

    def _finish(self, attempt: bytes, hashing: asyncio.Future[bool]) -> None:
        self._slots.release()
        self._results[attempt] = hashing.result()
        if len(self._results) > MAX_RESULTS:
            del self._results[next(iter(self._results))]
