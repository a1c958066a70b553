"""Flow control: limits the data in flight to a follower to about what its link carries without queuing.

ZeroMQ and the kernel buffer many megabytes, which delay later messages on every connection over the same link. The
window grows while the round-trip time stays near its minimum, and shrinks when it rises well above.
"""

from __future__ import annotations

from collections import deque

MIN_WINDOW_BYTES = 16 * 1024
INITIAL_WINDOW_BYTES = 256 * 1024
MAX_WINDOW_BYTES = 8 * 1024 * 1024
MAX_INFLIGHT_MESSAGES = 64
MAX_QUEUED_MS = 100  # the tolerated queuing delay, on top of the minimum round-trip time
RTT_PERIOD_MS = 10_000  # links change, so the minimum round-trip time covers only the last two periods


class Flow:
    """The unacknowledged messages to one follower, and the window that limits them.

    Messages are identified by an increasing `end`: the index of the last entry, or the offset after a snapshot chunk. A
    single message may exceed the window.
    """

    __slots__ = ("_bytes", "_messages", "_min_rtt_ms", "_narrowed_ms", "_period_began_ms", "window_bytes")

    def __init__(self) -> None:
        self.window_bytes = INITIAL_WINDOW_BYTES
        self._messages: deque[tuple[int, int, int]] = deque()  # (end, bytes, when it was sent)
        self._bytes = 0
        self._min_rtt_ms: list[int] = []  # the minimum round-trip times of this period and the previous one
        self._period_began_ms = 0
        self._narrowed_ms = -1  # when queuing last shrank the window, or -1

    @property
    def end(self) -> int:
        """The `end` of the last unacknowledged message, or 0 if nothing is in flight."""
        return self._messages[-1][0] if self._messages else 0

    def __len__(self) -> int:
        return len(self._messages)

    def has_room(self, min_bytes: int = 0) -> bool:
        """Whether another message may be sent. `min_bytes` may be in flight regardless of the window."""
        if len(self._messages) >= MAX_INFLIGHT_MESSAGES:
            return False
        return self._bytes < min_bytes or 2 * self._bytes <= self.window_bytes

    def portion(self, max_bytes: int) -> int:
        """Return the size limit for the next message, such that two messages fill the window."""
        return min(max_bytes, self.window_bytes // 2)

    def sent(self, end: int, size_bytes: int, now_ms: int) -> None:
        self._messages.append((end, size_bytes, now_ms))
        self._bytes += size_bytes

    def answered(self, end: int, now_ms: int) -> None:
        """Record that the messages up to `end` are acknowledged."""
        messages = self._messages
        while messages and messages[0][0] <= end:
            _, size_bytes, sent_ms = messages.popleft()
            if 4 * self._bytes >= self.window_bytes:  # a mostly empty window says nothing about link capacity
                self._adapt(size_bytes, sent_ms, now_ms)
            self._bytes -= size_bytes

    def clear(self) -> None:
        """Discard the in-flight messages, because they are lost or obsolete."""
        self._messages.clear()
        self._bytes = 0

    def _adapt(self, size_bytes: int, sent_ms: int, now_ms: int) -> None:
        rtt_ms = now_ms - sent_ms
        if not self._min_rtt_ms or now_ms - self._period_began_ms >= RTT_PERIOD_MS:
            self._period_began_ms = now_ms
            self._min_rtt_ms = [rtt_ms, *self._min_rtt_ms[:1]]
            self.window_bytes = max(MIN_WINDOW_BYTES, self.window_bytes // 2)  # drain the queue to measure again
        self._min_rtt_ms[0] = min(self._min_rtt_ms[0], rtt_ms)
        queued_ms = rtt_ms - min(self._min_rtt_ms)
        if queued_ms <= MAX_QUEUED_MS // 2:
            widened_bytes = size_bytes if self._narrowed_ms < 0 else size_bytes // 8
            self.window_bytes = min(MAX_WINDOW_BYTES, self.window_bytes + widened_bytes)
        elif queued_ms > MAX_QUEUED_MS and sent_ms >= self._narrowed_ms:  # at most once per round trip
            self.window_bytes = max(MIN_WINDOW_BYTES, self.window_bytes // 2)
            self._narrowed_ms = now_ms
