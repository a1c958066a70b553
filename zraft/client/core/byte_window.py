"""Limits the bytes that a client has in flight to a node, so that it does not send what would only be rejected."""

from __future__ import annotations

from collections.abc import Container

SMALL_BYTES = 1024  # smaller calls are limited only by their number, as they are on nodes
MAX_WINDOW_BYTES = 3 * 1024 * 1024


class ByteWindow:
    """The large calls in flight on one link. `pending` is the link's live collection of request ids.

    BUSY shrinks the window to what the node has admitted, and then it grows back slowly. The last call may exceed the
    window, so a call of any size can be sent.
    """

    def __init__(self, pending: Container[int]) -> None:
        self._pending = pending
        self._limit_bytes = MAX_WINDOW_BYTES
        self._sizes: dict[int, int] = {}  # by request id; completed calls are removed only when room is needed
        self._bytes = 0

    def has_room(self) -> bool:
        if self._bytes >= self._limit_bytes:
            self._sizes = {one: size for one, size in self._sizes.items() if one in self._pending}
            completed_bytes = self._bytes - sum(self._sizes.values())
            self._bytes -= completed_bytes
            self._limit_bytes = min(MAX_WINDOW_BYTES, self._limit_bytes + completed_bytes // 8)
        return self._bytes < self._limit_bytes

    def add(self, request_id: int, size_bytes: int) -> None:
        self._sizes[request_id] = size_bytes
        self._bytes += size_bytes

    def on_busy(self, request_id: int) -> None:
        size_bytes = self._sizes.pop(request_id, 0)
        if size_bytes:
            self._bytes -= size_bytes
            self._limit_bytes = max(1, min(self._limit_bytes - size_bytes, self._bytes))
