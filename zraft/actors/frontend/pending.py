"""Tracks pending client requests, their limits and their latencies."""

from __future__ import annotations

from collections import Counter, defaultdict
from collections.abc import Mapping

from zraft.bus.latencies import Latencies
from zraft.status import LatencyHistogram
from zraft.wire import ReplyStatus, RequestKind
from zraft.wire.tokens import SERIAL_MASK

# Requests beyond these limits are rejected with BUSY. Watches have separate limits because they are long-lived.
MAX_PENDING = 100_000
MAX_PENDING_BYTES = 64 * 1024 * 1024
MAX_WATCHES = 50_000
MAX_WATCHES_BYTES = 64 * 1024 * 1024

_WATCH = int(RequestKind.WATCH)
_NO_REFUSALS = (ReplyStatus.OK, ReplyStatus.IN_TERM, ReplyStatus.UNKNOWN)

Pending = tuple[bytes, int, int, int, int]
"""A pending request: (connection, request ID, kind, size in bytes, arrival time)."""


class PendingLimit:
    """The number and total size of pending requests, with their limits."""

    def __init__(self, max_count: int, max_bytes: int) -> None:
        self.max_count, self.max_bytes = max_count, max_bytes
        self.count = self.size_bytes = 0


class PendingRequests:
    """Pending requests by token. Tokens are unique across frontend incarnations."""

    def __init__(self, incarnation: int) -> None:
        self.last_token = incarnation << 40
        self.by_token: dict[int, Pending] = {}
        self.load = PendingLimit(MAX_PENDING, MAX_PENDING_BYTES)
        self.watch_load = PendingLimit(MAX_WATCHES, MAX_WATCHES_BYTES)
        self.loads = {**dict.fromkeys(map(int, RequestKind), self.load), _WATCH: self.watch_load}  # by kind
        self.times: defaultdict[tuple[int, int], Latencies] = defaultdict(Latencies)  # by kind and status
        self.refused: Counter[str] = Counter()  # requests rejected on arrival, by reason

    def add(self, connection: bytes, request_id: int, kind: int, size: int, now_ms: int, lane: int = 0) -> int:
        """Add a request and return the token that identifies its response."""
        self.last_token = token = (self.last_token + 1) & SERIAL_MASK | lane
        self.by_token[token] = (connection, request_id, kind, size, now_ms)
        load = self.loads[kind]
        load.count += 1
        load.size_bytes += size
        return token

    def take(self, token: int) -> Pending | None:
        """Remove and return a request, or return None if it is no longer pending."""
        pending = self.by_token.pop(token, None)
        if pending is not None:
            load = self.loads[pending[2]]
            load.count -= 1
            load.size_bytes -= pending[3]
        return pending

    def count_times(self, answered: Mapping[tuple[int, int, int], int], now_ms: int) -> None:
        """Record the latencies of completed requests. `answered` maps (kind, status, arrival time) to a count."""
        for (kind, status, arrived_ms), count in answered.items():
            if kind != _WATCH:  # a watch's duration says nothing about the node's speed
                self.times[kind, status].add(now_ms - arrived_ms, count)

    def report_times(self) -> dict[str, dict[str, LatencyHistogram]]:
        """Return the latency histograms by request kind and outcome."""
        report: defaultdict[str, dict[str, LatencyHistogram]] = defaultdict(dict)
        for (kind, status), times in self.times.items():
            report[RequestKind(kind).name.lower()][ReplyStatus(status).name.lower()] = times.report()
        return report

    def report_refusals(self) -> dict[str, int]:
        """Return how many requests were rejected for each reason, by the frontend or by another actor."""
        report = {status.name.lower(): 0 for status in ReplyStatus if status not in _NO_REFUSALS}
        report |= {"surplus_connection": 0, **self.refused}
        for (_, status), times in self.times.items():
            if status not in _NO_REFUSALS:
                report[ReplyStatus(status).name.lower()] += sum(times.counts)
        return report
