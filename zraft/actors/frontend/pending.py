"""Tracks pending client requests, their limits and their latencies."""

from __future__ import annotations

from collections import Counter, defaultdict
from collections.abc import Mapping

from zraft.bus.latencies import Latencies
from zraft.protocol.kinds import KINDS, RequestKind
from zraft.protocol.status import LatencyHistogram
from zraft.protocol.wire.clients import ResponseStatus
from zraft.protocol.wire.tokens import SERIAL_MASK

# Requests beyond these limits are rejected with BUSY. Watches have separate limits because they are long-lived.
MAX_PENDING = 100_000
MAX_PENDING_BYTES = 64 * 1024 * 1024
MAX_PENDING_PER_CONNECTION = 8_192  # twice what a client keeps in flight, to allow for retries
MAX_WATCHES = 62_500
MAX_WATCHES_BYTES = 64 * 1024 * 1024
MAX_CONTROL = 10_000  # status, membership and leadership requests, which must get through under any load
MAX_CONTROL_BYTES = 8 * 1024 * 1024

SMALL_BYTES = 1024  # smaller requests are limited only by their number, so that large ones cannot lock them out
SHARE_OF_FREE = 4
"""A connection may hold this many times what is still free. One connection can thus use 80% of a limit, several
converge on equal shares, and some room remains for a newcomer."""

_CONTROL = (RequestKind.STATUS, RequestKind.MEMBERS, RequestKind.TRANSFER, RequestKind.CHAOS)
_WATCH = int(RequestKind.WATCH)
_NO_REFUSALS = (ResponseStatus.OK, ResponseStatus.IN_TERM, ResponseStatus.UNKNOWN)

Pending = tuple[bytes, int, int, int, int, bytes]
"""A pending request: (connection, request ID, kind, size in bytes, arrival time, query).

The query is kept only for reads and watches, which may have to run again (`deferred.py`).
"""


class PendingLimit:
    """The number and size of pending requests, in total and by connection, with their limits."""

    def __init__(self, max_count: int, max_bytes: int, max_per_connection: int) -> None:
        self.max_count, self.max_bytes, self.max_per_connection = max_count, max_bytes, max_per_connection
        self.count = self.size_bytes = 0
        self.by_connection: dict[bytes, tuple[int, int]] = {}  # (count, bytes)

    def has_room(self, connection: bytes, size: int) -> bool:
        count, size_bytes = self.by_connection.get(connection, (0, 0))
        return (
            count < self.max_per_connection
            and count < SHARE_OF_FREE * (self.max_count - self.count)
            and (size <= SMALL_BYTES or size_bytes < SHARE_OF_FREE * (self.max_bytes - self.size_bytes))
        )

    def change(self, connection: bytes, count: int, size: int) -> None:
        """Add requests, or remove them if `count` and `size` are negative."""
        self.count += count
        self.size_bytes += size
        held, held_bytes = self.by_connection.get(connection, (0, 0))
        if held + count:
            self.by_connection[connection] = held + count, held_bytes + size
        else:
            del self.by_connection[connection]


class PendingRequests:
    """Pending requests by token. Tokens are unique across frontend incarnations."""

    def __init__(self, incarnation: int) -> None:
        self.last_token = incarnation << 40
        self.by_token: dict[int, Pending] = {}
        self.load = PendingLimit(MAX_PENDING, MAX_PENDING_BYTES, MAX_PENDING_PER_CONNECTION)
        self.watch_load = PendingLimit(MAX_WATCHES, MAX_WATCHES_BYTES, MAX_WATCHES)
        self.control_load = PendingLimit(MAX_CONTROL, MAX_CONTROL_BYTES, MAX_CONTROL)
        self.loads = {**dict.fromkeys(map(int, RequestKind), self.load), _WATCH: self.watch_load}  # by kind
        self.loads |= dict.fromkeys(map(int, _CONTROL), self.control_load)
        self.times: defaultdict[tuple[int, int], Latencies] = defaultdict(Latencies)  # by kind and status
        self.refused: Counter[str] = Counter()  # requests rejected on arrival, by reason

    def add(
        self, connection: bytes, request_id: int, kind: int, size: int, now_ms: int, lane: int = 0, query: bytes = b""
    ) -> int:
        """Add a request and return the token that identifies its response."""
        self.last_token = token = (self.last_token + 1) & SERIAL_MASK | lane
        self.by_token[token] = (connection, request_id, kind, size, now_ms, query)
        self.loads[kind].change(connection, 1, size)
        return token

    def take(self, token: int) -> Pending | None:
        """Remove and return a request, or return None if it is no longer pending."""
        pending = self.by_token.pop(token, None)
        if pending is not None:
            self.loads[pending[2]].change(pending[0], -1, -pending[3])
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
            report[KINDS[kind].name.lower()][ResponseStatus(status).name.lower()] = times.report()
        return report

    def report_refusals(self) -> dict[str, int]:
        """Return how many requests were rejected for each reason, by the frontend or by another actor."""
        report = {status.name.lower(): 0 for status in ResponseStatus if status not in _NO_REFUSALS}
        report |= {"surplus_connection": 0, "overload": 0, **self.refused}
        for (_, status), times in self.times.items():
            if status not in _NO_REFUSALS:
                report[ResponseStatus(status).name.lower()] += sum(times.counts)
        return report
