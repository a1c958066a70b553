"""The virtual-time scheduler. Events run in time order, and ties run in the order in which they were scheduled."""

from __future__ import annotations

from collections.abc import Callable
from heapq import heappop, heappush
from itertools import count

NEVER_US = 1 << 62

Event = tuple[int, int, Callable[..., object], tuple[object, ...]]


class Scheduler:
    """The simulator's event loop. `now_us` is the virtual time, and `events` counts the events handled so far."""

    def __init__(self) -> None:
        self.now_us = 0
        self.events = 0
        self._queue: list[Event] = []  # a heap of (time, sequence number, action, arguments)
        self._numbers = count()

    def at(self, time_us: int, action: Callable[..., object], *arguments: object) -> None:
        """Call `action` with `arguments` at `time_us`, or now if that has passed."""
        heappush(self._queue, (max(time_us, self.now_us), next(self._numbers), action, arguments))

    def run_until(self, end_us: int) -> None:
        """Handle all events up to end_us."""
        while self._queue and self._queue[0][0] <= end_us:
            self.now_us, _, action, arguments = heappop(self._queue)
            self.events += 1
            action(*arguments)
        self.now_us = max(self.now_us, end_us)
