"""Keeps the concurrent callers of an asynchronous `start` from waiting for one timeout each."""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable, Callable
from copy import copy

from zraft.errors import ZraftError


class StartLock(asyncio.Lock):
    """Runs one attempt at a time. Its failure also counts for all callers that were waiting when it began.

    It does not count for later callers, because the cluster may have come up just before their call. So each caller
    waits for at most two failures. If an attempt is canceled, the next caller makes its own.
    """

    def __init__(self) -> None:
        super().__init__()
        self._attempts = self._failed_attempt = 0
        self._failure: ZraftError | None = None

    async def attempt(self, start: Callable[[], Awaitable[None]]) -> None:
        earlier_attempts = self._attempts
        async with self:
            if self._failure is not None and self._failed_attempt > earlier_attempts:
                raise copy(self._failure)
            self._attempts += 1
            try:
                await start()
            except ZraftError as error:
                # A copy has no traceback, which would keep whatever was loaded in memory.
                self._failure, self._failed_attempt = copy(error), self._attempts
                raise
