"""Sizes the window of commands that have left the frontend but are not applied yet.

The log is FIFO, so every new command waits for this window. It should be just large enough to keep the disks, the
network and the applier busy: it grows while latency stays near that of an idle cluster, and shrinks otherwise.
"""

from __future__ import annotations

from zraft.actors.frontend.costs import SCAN_COST

# In the unit of `costs`. The minimum is about 250 KiB, 500 small writes or one range scan.
MIN_WINDOW = 4_000
MAX_WINDOW = 500_000
MAX_QUEUED_MS = 15  # the tolerated queuing delay
PERIOD_MS = 2_000  # disks and links change, so the idle latency covers only the last two periods


class Window:
    """An adaptive limit, `size`, on the total cost in flight."""

    def __init__(self) -> None:
        self.size = MIN_WINDOW
        self._idle_ms: list[int] = []  # the lowest estimates of this period and the previous one
        self._period_ends_ms = 0
        self._shrunk_ms = 0

    def on_applied(self, cost: int, in_flight: int, sent_ms: int, now_ms: int) -> None:
        """Learn from the latency of a command. `in_flight` is the total just after it was sent, including `cost`."""
        latency_ms = now_ms - sent_ms
        # Only a command that ran alone may raise the estimate, or queuing and long scans would pass for idle latency.
        if not self._idle_ms or (now_ms >= self._period_ends_ms and in_flight == cost < SCAN_COST):
            self._period_ends_ms = now_ms + PERIOD_MS
            self._idle_ms = [latency_ms, *self._idle_ms[:1]]
            self.size = max(self.size, MIN_WINDOW)
        elif latency_ms < self._idle_ms[0]:
            self._idle_ms[0] = latency_ms
        if sent_ms < self._shrunk_ms:
            return  # says nothing about the current size
        # Twice, because under load a command waits for the running fsync and then for its own.
        target_ms = 2 * min(self._idle_ms) + MAX_QUEUED_MS
        if latency_ms > target_ms:
            self._shrunk_ms = now_ms
            if self.size <= MIN_WINDOW and now_ms >= self._period_ends_ms:
                self.size = 1  # the cluster itself may have become slower: let the next command run alone
            else:
                self.size = max(MIN_WINDOW, self.size * target_ms // latency_ms)
        elif 2 * in_flight > self.size:
            sustainable = min(in_flight * target_ms // max(1, latency_ms), 2 * in_flight, MAX_WINDOW)
            self.size = max(self.size, sustainable, MIN_WINDOW)
