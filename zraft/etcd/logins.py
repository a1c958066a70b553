"""Checks passwords in threads, within bounds on CPU time, memory and waiting requests."""

from __future__ import annotations

import asyncio
from collections import Counter

from zraft.auth.passwords import PasswordHash
from zraft.etcd.accounts import Account
from zraft.etcd.load import too_many_requests

MAX_HASHES = 2
"""The hashes computed at the same time. Each takes a core and 16 MiB."""

MAX_LOGINS = 4096
MAX_LOGINS_PER_HOST = 1024


class Logins:
    """Hosts take turns, so one that keeps sending a wrong password delays the others by only one hash."""

    def __init__(self) -> None:
        self._slots = asyncio.Semaphore(MAX_HASHES)
        self._pending: Counter[str] = Counter()
        self._total = 0
        self._turns: dict[str, asyncio.Lock] = {}

    async def check(self, host: str, account: Account | None, password: bytes) -> bool:
        """Return whether the password is correct. An unknown user takes as long to refuse. Raises `EtcdError`."""
        if self._total >= MAX_LOGINS or self._pending[host] >= MAX_LOGINS_PER_HOST:
            raise too_many_requests()
        self._total += 1
        self._pending[host] += 1
        try:
            async with self._turns.setdefault(host, asyncio.Lock()):
                return await self._check(account, password)
        finally:
            self._total -= 1
            self._pending[host] -= 1
            if not self._pending[host]:
                del self._pending[host], self._turns[host]

    async def _check(self, account: Account | None, password: bytes) -> bool:
        # The quick check needs a slot too. Otherwise a client could try passwords without waiting for the hashes.
        await self._slots.acquire()
        if account is not None and account.was_verified(password):
            self._slots.release()
            return True
        verify = PasswordHash().matches if account is None else account.verify
        hashing = asyncio.get_running_loop().run_in_executor(None, verify, password)
        hashing.add_done_callback(lambda _: self._slots.release())  # the thread continues if the client gives up
        return await asyncio.shield(hashing)
