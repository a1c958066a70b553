"""Schedules the range reads that take more than one page, which are called lists here.

A response is one message, so a list is held in memory until it is complete. Its pages also share a connection with all
other requests. Only a few lists are therefore read at a time, in order of arrival.
"""

from __future__ import annotations

import asyncio
from itertools import islice

from zraft.client.pages import PAGE_BYTES, PAGE_SECONDS, next_page_bytes

MAX_READING = 4
MAX_QUEUED = 1024
"""Well below the limit of all requests, which waiting lists would otherwise use up."""

MAX_HELD_BYTES = 64 * 1024 * 1024
"""Beyond this, only the oldest list of a queue continues. It never waits for the others, so there is no deadlock."""


class ListQueue:
    """The lists that are being read or are waiting, oldest first. `page_bytes` is the size of their next page."""

    def __init__(self) -> None:
        self.places: dict[ListPlace, None] = {}
        self.held_bytes = 0
        self.page_bytes = PAGE_BYTES // 4

    @property
    def is_full(self) -> bool:
        return len(self.places) >= MAX_QUEUED

    @property
    def has_memory(self) -> bool:
        return self.held_bytes < MAX_HELD_BYTES

    def readers(self) -> list[ListPlace]:
        """Return the lists that may request a page now."""
        return list(islice(self.places, MAX_READING if self.has_memory else 1))

    def adapt_page_size(self, requested_bytes: int, seconds: float) -> None:
        """Keep pages short on a slow link, because the responses to small requests queue behind them."""
        is_near_target = PAGE_SECONDS / 4 <= seconds <= PAGE_SECONDS
        if not is_near_target:  # otherwise the size would oscillate, and every other page would be too slow
            self.page_bytes = next_page_bytes(requested_bytes, seconds)


class ListPlace:
    """A request's place at the end of `queue`, and the memory that it holds, until it calls `leave`."""

    def __init__(self, queue: ListQueue) -> None:
        self.queue = queue
        self.held_bytes = 0
        self._may_read = asyncio.Event()
        queue.places[self] = None

    @property
    def is_oldest(self) -> bool:
        return next(iter(self.queue.places)) is self

    @property
    def may_read(self) -> bool:
        return self in self.queue.readers()

    async def wait_for_turn(self) -> None:
        while not self.may_read:
            self._may_read.clear()
            await self._may_read.wait()

    def hold(self, size: int) -> None:
        """Set the memory that the request holds."""
        self.queue.held_bytes += size - self.held_bytes
        self.held_bytes = size
        for place in self.queue.readers():
            place._may_read.set()

    def leave(self) -> None:
        del self.queue.places[self]
        self.hold(0)
