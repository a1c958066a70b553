"""What Linux knows about the TCP connections of this process.

ZeroMQ does not tell which descriptor a connection has, so all of them are scanned. The clients of a process share that
work, or its cost would be quadratic in their number. They use no lock, which a fork could leave held: a race only
repeats a pass.
"""

from __future__ import annotations

import _socket
import os
import struct
from collections.abc import Callable, Iterator
from contextlib import contextmanager, suppress
from time import monotonic

SILENT_MS = 2_000  # a slow link on which large messages cross may be silent for more than half of that
SMALL_BYTES = 1_000
"""So much fits into one packet everywhere. Where only larger ones vanish, Linux can find that out, but needs longer."""

MIN_PAUSE_SECONDS = 0.5
MAX_PAUSE_SECONDS = 10.0

Address = tuple[str, int]

_INFO = struct.Struct("=2xB53xI60xQ72xQQ")
"""Of `struct tcp_info`: how often the oldest packet was sent again, the milliseconds since the last answer, and the
bytes that were answered, sent, and sent again."""


class Connections:
    """The connections of this process to one IP address and port."""

    def __init__(self, host: str, port: str) -> None:
        self._address = (host, int(port))

    def find(self) -> None:
        """Request a scan of the descriptors, because there is a new connection."""
        _table.is_outdated = True

    def are_swallowed(self) -> bool:
        """Whether the network drops everything sent on one: this machine slept or has moved, or a firewall has
        forgotten the connection. Linux adapts its retransmissions to the link's latency, so slow links do not count."""
        peer = _table.peer(self._address)
        return peer is not None and peer.is_swallowed()


class _Throttle:
    """Limits a pass over many descriptors to about a tenth of the time, and to one thread."""

    def __init__(self) -> None:
        self._due_at = 0.0

    def run_if_due(self, work: Callable[[], None]) -> None:
        started = monotonic()
        if started >= self._due_at:
            self._due_at = started + MAX_PAUSE_SECONDS  # finite, because a forked child never finishes this pass
            work()
            ended = monotonic()
            self._due_at = ended + min(max(MIN_PAUSE_SECONDS, 10 * (ended - started)), MAX_PAUSE_SECONDS)


class _Peer:
    """The descriptors that were connected to one address at the last scan."""

    def __init__(self, address: Address, descriptors: list[int]) -> None:
        self._address = address
        self._descriptors = descriptors
        self._retransmitting: list[int] = []
        self._throttle = _Throttle()

    def is_swallowed(self) -> bool:
        self._throttle.run_if_due(self._inspect)
        # Only the candidates are cached: a cached result would also cut the connection that replaced a dead one.
        return any(
            repeats >= 3 and silent_ms >= SILENT_MS and sent - again - answered < SMALL_BYTES
            for repeats, silent_ms, answered, sent, again in filter(None, map(self._info, self._retransmitting))
        )

    def _inspect(self) -> None:
        self._retransmitting = [fd for fd in self._descriptors if (info := self._info(fd)) is not None and info[0]]

    def _info(self, descriptor: int) -> tuple[int, ...] | None:
        """None: the descriptor was closed or reused, or Linux is older than 4.19."""
        with suppress(OSError, struct.error), _borrow(descriptor) as connection:
            if connection.getpeername()[:2] == self._address:
                return _INFO.unpack(connection.getsockopt(_socket.IPPROTO_TCP, _socket.TCP_INFO, _INFO.size))
        return None


class _Table:
    """The connected sockets of this process by remote address."""

    def __init__(self) -> None:
        self.is_outdated = False
        self._peers: dict[Address, _Peer] = {}
        self._throttle = _Throttle()

    def peer(self, address: Address) -> _Peer | None:
        if self.is_outdated:
            self._throttle.run_if_due(self._scan)
        return self._peers.get(address)

    def _scan(self) -> None:
        self.is_outdated = False  # first, so that a connection made during the scan causes another
        found: dict[Address, list[int]] = {}
        with suppress(OSError):  # not on Linux
            for descriptor in map(int, os.listdir("/proc/self/fd")):
                with suppress(OSError), _borrow(descriptor) as connection:
                    found.setdefault(connection.getpeername()[:2], []).append(descriptor)
            self._peers = {address: _Peer(address, descriptors) for address, descriptors in found.items()}


@contextmanager
def _borrow(descriptor: int) -> Iterator[_socket.socket]:
    # With the type, Python leaves the mode of the socket as it is, which may be another library's.
    connection = _socket.socket(type=_socket.SOCK_STREAM | _socket.SOCK_NONBLOCK, fileno=descriptor)
    try:
        yield connection
    finally:
        connection.detach()


_table = _Table()
