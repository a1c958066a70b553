"""Sends the responses of each batch in as few frames as possible, and bounds the memory that they take in libzmq."""

from __future__ import annotations

from collections.abc import Callable
from typing import TYPE_CHECKING, NamedTuple

from zraft.protocol.wire.clients import MAX_REQUESTS_PER_FRAME, ResponseStatus, pack_responses

if TYPE_CHECKING:  # the simulator runs the actors without importing ZeroMQ
    from zraft.ports.router import RouterPort

RESPONSE_FRAME_BYTES = 1024 * 1024

MIN_UNSENT_BYTES, MAX_UNSENT_BYTES = 64 * 1024 * 1024, 256 * 1024 * 1024
"""The range of the limit for all connections together, which depends on the node's memory."""
SMALL_BYTES = 16 * 1024
"""A connection with an empty queue may always send this much, so that small responses never wait for large ones."""

_UNKNOWN = int(ResponseStatus.UNKNOWN)

Response = tuple[int, int, bytes]
"""(request ID, status, body)"""


class UnsentLimit(NamedTuple):
    """A limit on the responses that have not reached the network yet, in bytes."""

    total: int
    per_connection: int = MIN_UNSENT_BYTES // 2

    def has_room(self, size: int, own_bytes: int, total_bytes: int) -> bool:
        """Return whether a connection that holds `own_bytes` of `total_bytes` may add a response.

        It may hold no more than is still free, so a few slow readers always leave room for the others.
        """
        return own_bytes + size <= SMALL_BYTES or own_bytes < min(self.per_connection, self.total - total_bytes)

    def for_reads(self) -> UnsentLimit:
        """Reads wait beyond this. The rest is for the last frame and the results of writes, which cannot run again."""
        return UnsentLimit(self.total * 3 // 8, self.per_connection * 3 // 8)


class ResponseBuffer:
    """The responses that have not been sent yet, by connection. `buffer_bytes` is the memory to spare for them."""

    def __init__(self, port: RouterPort, epoch: int, kill_point: Callable[[], None], buffer_bytes: int) -> None:
        self.limit = UnsentLimit(min(max(MIN_UNSENT_BYTES, buffer_bytes), MAX_UNSENT_BYTES))
        self._port, self._epoch, self._kill_point = port, epoch, kill_point
        self.queued: dict[bytes, list[Response]] = {}

    def add(self, connection: bytes, request_id: int, status: int, body: bytes) -> None:
        responses = self.queued.get(connection)
        if responses is None:
            self.queued[connection] = [(request_id, status, body)]
        else:
            responses.append((request_id, status, body))

    def flush(self) -> None:
        """Send frames of about RESPONSE_FRAME_BYTES, each with at most MAX_REQUESTS_PER_FRAME responses."""
        queued, self.queued = self.queued, {}
        for connection, responses in queued.items():
            self._kill_point()
            size, start = 0, 0
            for position, response in enumerate(responses, 1):
                size += len(response[2])
                if size > RESPONSE_FRAME_BYTES or position - start == MAX_REQUESTS_PER_FRAME:
                    self._send(connection, responses[start:position], size)
                    size, start = 0, position
            if start < len(responses):
                self._send(connection, responses[start:], size)

    def _send(self, connection: bytes, responses: list[Response], size: int) -> None:
        """Send one frame. Without room, tell the client to retry instead, which is safe for every request."""
        total = self._port.total_unsent_bytes()
        if total and not self.limit.has_room(size, self._port.unsent_bytes(connection), total):
            if self._port.unsent_bytes(connection) > SMALL_BYTES:
                return  # it is not reading
            responses = [(request_id, _UNKNOWN, b"") for request_id, _, _ in responses]
        self._port.send(connection, pack_responses(self._epoch, responses))
