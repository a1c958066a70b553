"""Finds the pending requests that probably nobody waits for any more."""

from __future__ import annotations

from collections.abc import Callable

from zraft.actors.frontend.deferred import DeferredReads
from zraft.actors.frontend.pending import PendingRequests
from zraft.protocol.kinds import RequestKind

SWEEP_INTERVAL_MS = 500
OVERDUE_MS = 5_000  # by now a client has resent its request or timed out

_READS = frozenset(map(int, (RequestKind.READ, RequestKind.READ_IN_TERM, RequestKind.READ_HERE)))
_WATCH = int(RequestKind.WATCH)


def find_abandoned(
    pending: PendingRequests, is_connected: Callable[[bytes], bool], now_ms: int
) -> tuple[list[int], list[int]]:
    """Return the tokens of the reads and watches to cancel, and those of the other requests of closed connections."""
    connections = (*pending.load.by_connection, *pending.watch_load.by_connection)
    closed = {connection for connection in connections if not is_connected(connection)}
    reads: list[int] = []
    others: list[int] = []
    for token, (connection, _, kind, _, arrived_ms, _) in pending.by_token.items():
        is_overdue = now_ms - arrived_ms >= OVERDUE_MS
        if connection in closed:
            (reads if kind in _READS or kind == _WATCH else others).append(token)
        elif is_overdue and kind in _READS:
            reads.append(token)
        elif not is_overdue and not closed:
            break  # the rest arrived later
    return reads, others


def find_expired(
    deferred: DeferredReads, pending: PendingRequests, is_connected: Callable[[bytes], bool], now_ms: int
) -> list[int]:
    """Return the tokens of the deferred reads and watches that are overdue, or whose connection is closed."""
    return [
        token
        for token, (connection, _) in deferred.waiting.items()
        if not is_connected(connection) or now_ms - pending.by_token[token][4] >= OVERDUE_MS
    ]
