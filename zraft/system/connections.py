"""Detects black-holed TCP connections from the kernel's TCP_INFO statistics.

ZeroMQ does not expose a connection's descriptor, so all descriptors are scanned. The clients in a process share the
scan, whose cost would otherwise be quadratic. There is no lock, because a fork could leave it held and a race only
repeats a scan.

Some kernels, such as gVisor, report 0 for what they do not count. A byte counter of 0 therefore means "unknown", and
nothing is concluded from that connection's statistics.
"""

from __future__ import annotations

import _socket
import os
import struct
from collections.abc import Callable, Iterator
from contextlib import contextmanager, suppress
from time import monotonic
from typing import NamedTuple

SILENT_MS = 2_000  # a slow link carrying large messages can be silent for over a second
SMALL_BYTES = 1_000
"""A payload that fits in one packet on any path. Loss of larger packets is left to Linux's slower MTU probing."""

MIN_PAUSE_SECONDS = 0.5
MAX_PAUSE_SECONDS = 10.0

_IS_SUPPORTED = hasattr(_socket, "TCP_INFO") and hasattr(_socket, "SOCK_NONBLOCK")

Address = tuple[str, int]

_INFO = struct.Struct("=2xB53xI60xQ72xQQ")
_RECEIVED = struct.Struct("=52xI72xQ")  # `tcpi_last_data_recv` and `tcpi_bytes_received`


class _Info(NamedTuple):
    """The fields of `struct tcp_info` that `_INFO` selects. `silent_ms` is the time since the last ACK."""

    retransmits: int
    silent_ms: int
    acked_bytes: int
    sent_bytes: int
    resent_bytes: int


class Connections:
    """The connections of this process to one IP address and port."""

    def __init__(self, host: str, port: str) -> None:
        self._address = (host, int(port))

    def find(self) -> None:
        """Request a scan of the descriptors, because there is a new connection."""
        _table.is_outdated = _IS_SUPPORTED

    def has_received(self, descriptor: int, within_ms: int) -> bool:
        """Return whether bytes have recently arrived on a connection. Its descriptor may have been closed or reused."""
        if _IS_SUPPORTED and descriptor >= 0:
            with suppress(OSError, struct.error), _borrow(descriptor) as connection:
                info = connection.getsockopt(_socket.IPPROTO_TCP, _socket.TCP_INFO, _RECEIVED.size)
                idle_ms, received_bytes = _RECEIVED.unpack(info)
                return bool(received_bytes and idle_ms < within_ms and connection.getpeername()[:2] == self._address)
        return False

    def are_black_holed(self) -> bool:
        """Return whether the network silently drops all packets on one of the connections.

        This happens after a suspend, a network change or a firewall timeout. Slow links do not trigger it, because
        Linux adapts retransmissions to the latency.
        """
        peer = _table.peer(self._address)
        return peer is not None and peer.is_black_holed()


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

    def is_black_holed(self) -> bool:
        self._throttle.run_if_due(self._inspect)
        # Only the candidates are cached: a cached result would also cut the connection that replaced a dead one.
        return any(
            retransmits >= 3 and silent_ms >= SILENT_MS and sent > 0 and sent - resent - acked < SMALL_BYTES
            for retransmits, silent_ms, acked, sent, resent in filter(None, map(self._info, self._retransmitting))
        )

    def _inspect(self) -> None:
        self._retransmitting = [fd for fd in self._descriptors if (info := self._info(fd)) and info.retransmits]

    def _info(self, descriptor: int) -> _Info | None:
        """Return None if the descriptor was closed or reused, or Linux is older than 4.19."""
        with suppress(OSError, struct.error), _borrow(descriptor) as connection:
            if connection.getpeername()[:2] == self._address:
                return _Info(*_INFO.unpack(connection.getsockopt(_socket.IPPROTO_TCP, _socket.TCP_INFO, _INFO.size)))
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
        with suppress(OSError):  # there is no /proc, or no free descriptor
            for descriptor in map(int, os.listdir("/proc/self/fd")):
                with suppress(OSError), _borrow(descriptor) as connection:
                    found.setdefault(connection.getpeername()[:2], []).append(descriptor)
            self._peers = {address: _Peer(address, descriptors) for address, descriptors in found.items()}


@contextmanager
def _borrow(descriptor: int) -> Iterator[_socket.socket]:
    # SOCK_NONBLOCK keeps Python from changing the blocking mode of a socket that another library may own.
    connection = _socket.socket(type=_socket.SOCK_STREAM | _socket.SOCK_NONBLOCK, fileno=descriptor)
    try:
        yield connection
    finally:
        connection.detach()


_table = _Table()
