"""The requests of all clients that wait for an answer."""

from __future__ import annotations

from collections import Counter, defaultdict
from collections.abc import Mapping

from zraft.bus.latencies import Latencies
from zraft.status import LatencyHistogram
from zraft.wire import ReplyStatus, RequestKind

# Beyond these limits further requests are answered BUSY. Watch requests are counted apart, because they may wait for
# long.
MAX_PENDING = 100_000
MAX_PENDING_BYTES = 64 * 1024 * 1024
MAX_WATCHES = 50_000
MAX_WATCHES_BYTES = 64 * 1024 * 1024

_WATCH = int(RequestKind.WATCH)
_NO_REFUSALS = (ReplyStatus.OK, ReplyStatus.IN_TERM, ReplyStatus.UNKNOWN)

Pending = tuple[bytes, int, int, int, int]
"""A request that waits for an answer: (connection, request id, kind, bytes, when it came)."""


class Load:
    """How many requests wait, and their size."""

    def __init__(self, most: int, most_bytes: int) -> None:
        self.most, self.most_bytes = most, most_bytes
        self.count = self.size_bytes = 0


class PendingRequests:
    """`last_token`: tokens are larger than this, and differ from those of other incarnations of the frontend."""

    def __init__(self, incarnation: int) -> None:
        self.last_token = incarnation << 40
        self.by_token: dict[int, Pending] = {}
        self.load = Load(MAX_PENDING, MAX_PENDING_BYTES)
        self.watch_load = Load(MAX_WATCHES, MAX_WATCHES_BYTES)
        self.loads = {**dict.fromkeys(map(int, RequestKind), self.load), _WATCH: self.watch_load}  # by kind
        self.times: defaultdict[tuple[int, int], Latencies] = defaultdict(Latencies)  # by kind and status
        self.refused: Counter[str] = Counter()  # by reason: requests that never waited

    def add(self, connection: bytes, request_id: int, kind: int, size: int, now_ms: int) -> int:
        """Add a request, and return the token under which its answer comes back."""
        self.last_token = token = self.last_token + 1
        self.by_token[token] = (connection, request_id, kind, size, now_ms)
        load = self.loads[kind]
        load.count += 1
        load.size_bytes += size
        return token

    def take(self, token: int) -> Pending | None:
        """Remove and return a request; None: it does not wait any more."""
        pending = self.by_token.pop(token, None)
        if pending is not None:
            load = self.loads[pending[2]]
            load.count -= 1
            load.size_bytes -= pending[3]
        return pending

    def count_times(self, answered: Mapping[tuple[int, int, int], int], now_ms: int) -> None:
        """Count how long requests took that were answered now: so many of each (kind, status, when it came)."""
        for (kind, status, came_ms), count in answered.items():
            if kind != _WATCH:  # which waits for changes, not for this node
                self.times[kind, status].add(now_ms - came_ms, count)

    def report_times(self) -> dict[str, dict[str, LatencyHistogram]]:
        """Return how long requests took, by the names of kind and status."""
        report: defaultdict[str, dict[str, LatencyHistogram]] = defaultdict(dict)
        for (kind, status), times in self.times.items():
            report[RequestKind(kind).name.lower()][ReplyStatus(status).name.lower()] = times.report()
        return report

    def report_refusals(self) -> dict[str, int]:
        """Return how many requests were refused for each reason, by the frontend or by another actor."""
        report = {status.name.lower(): 0 for status in ReplyStatus if status not in _NO_REFUSALS}
        report |= {"surplus_connection": 0, **self.refused}
        for (_, status), times in self.times.items():
            if status not in _NO_REFUSALS:
                report[ReplyStatus(status).name.lower()] += sum(times.counts)
        return report
