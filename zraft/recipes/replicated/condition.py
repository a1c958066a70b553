"""A condition variable for both threads and tasks."""

from __future__ import annotations

from collections.abc import Callable
from math import inf

from zraft.client.waiting import Signal, Waiting

MAX_WAIT_SECONDS = 3600.0  # event loops need a finite timeout


class Condition:
    def __init__(self, waiting: Waiting) -> None:
        self._waiting = waiting
        self._waiters: dict[Signal, Callable[[], object]] = {}
        self.listeners: list[Callable[[], None]] = []

    def notify(self) -> None:
        """Wake the waiters whose predicates hold, and call the listeners."""
        for signal, predicate in self._waiters.copy().items():
            if predicate():
                signal.set()
        for listener in self.listeners:
            listener()

    async def wait(self, predicate: Callable[[], object], deadline: float = inf) -> bool:
        """Return True once `predicate` holds, or False at the deadline."""
        while not predicate():
            remaining = deadline - self._waiting.now()
            if remaining <= 0:
                return False
            signal = self._waiting.signal()
            try:
                self._waiters[signal] = predicate
                if not predicate():  # another thread may have notified before the registration
                    await signal.wait(min(remaining, MAX_WAIT_SECONDS))
            finally:
                self._waiters.pop(signal, None)
        return True
