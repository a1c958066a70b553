"""Collects the responses of one batch, so that each client gets them in as few frames as possible."""

from __future__ import annotations

from collections.abc import Callable
from typing import TYPE_CHECKING

from zraft.wire import MAX_REQUESTS_PER_FRAME, pack_replies

if TYPE_CHECKING:  # the simulator runs the actors without importing ZeroMQ
    from zraft.bus.ports import RouterPort

REPLY_FRAME_BYTES = 1024 * 1024


class ResponseBuffer:
    """The responses that have not been sent yet, by connection."""

    def __init__(self, port: RouterPort, epoch: int) -> None:
        self._port, self._epoch = port, epoch
        self.queued: dict[bytes, list[tuple[int, int, bytes]]] = {}

    def add(self, connection: bytes, request_id: int, status: int, body: bytes) -> None:
        replies = self.queued.get(connection)
        if replies is None:
            self.queued[connection] = [(request_id, status, body)]
        else:
            replies.append((request_id, status, body))

    def flush(self, kill_point: Callable[[], None]) -> None:
        """Send frames of about REPLY_FRAME_BYTES, each with at most MAX_REQUESTS_PER_FRAME responses."""
        queued, self.queued = self.queued, {}
        for connection, replies in queued.items():
            kill_point()
            size, start = 0, 0
            for position, reply in enumerate(replies, 1):
                size += len(reply[2])
                if size > REPLY_FRAME_BYTES or position - start == MAX_REQUESTS_PER_FRAME:
                    self._port.send(connection, pack_replies(self._epoch, replies[start:position]))
                    size, start = 0, position
            if start < len(replies):
                self._port.send(connection, pack_replies(self._epoch, replies[start:]))
