"""Inspects and closes the TCP sockets behind a ROUTER socket.

libzmq reports only the descriptor of a connection. Handshake progress and queue sizes are therefore derived from the
kernel's byte counters (TCP_INFO, Linux 4.19). Without them, connections count as established and queues as empty.
"""

from __future__ import annotations

import _socket
import ctypes
import struct
from collections.abc import Container, Iterator
from contextlib import contextmanager, suppress

GREETING_BYTES = 64
"""A server sends more than its greeting only to a ZeroMQ client (RFC 23)."""
REJECTION_BYTES = GREETING_BYTES + 170 + 12
"""A CURVE server sends more than its greeting, WELCOME and ERROR only to an authenticated client (RFC 26)."""

_INFO = struct.Struct("=52xI72xQ64xQQ")  # ms since data arrived; bytes received, sent and retransmitted
_SO_ATTACH_FILTER, _SO_DETACH_FILTER = 26, 27
_INSTRUCTION = ctypes.create_string_buffer(struct.pack("=HBBI", 6, 0, 0, 0), 8)  # BPF "return 0": drop the packet
_DROP_ALL = struct.pack("HP", 1, ctypes.addressof(_INSTRUCTION))
_TYPE = _socket.SOCK_STREAM | getattr(_socket, "SOCK_NONBLOCK", 0)  # keeps Python from changing the blocking mode


class Accepted:
    """A connection that libzmq accepted on one of `ports`. `address` is "" if it has ended already."""

    def __init__(self, descriptor: int, ports: Container[int]) -> None:
        self.descriptor = descriptor
        # Its routing ID, and that of any earlier connection with this descriptor whose frames were read late.
        self.identities: set[bytes] = set()
        self.consumed = self.queued = 0  # bytes that the actor has read and written
        self.received = self.sent = self.idle_ms = 0  # the kernel's counters at the last `refresh`
        self._peer: tuple[str, int] = ("", 0)
        with suppress(OSError, IndexError), _borrowed(descriptor) as connection:
            if connection.getsockname()[1] in ports:
                self._peer = connection.getpeername()
        self.address = self._peer[0]

    @property
    def unread(self) -> int:
        return self.received - self.consumed

    @property
    def unsent(self) -> int:
        return self.queued - self.sent

    def refresh(self) -> bool:
        """Read the kernel's counters. Return False if this system has none."""
        try:
            with self._socket() as connection:
                info = connection.getsockopt(_socket.IPPROTO_TCP, _socket.TCP_INFO, _INFO.size)
            self.idle_ms, self.received, sent, retransmitted = _INFO.unpack(info)
        except OSError:  # it has ended
            return True
        except (AttributeError, struct.error):
            self.sent = self.queued
            return False
        self.sent = sent - retransmitted
        # The actor's counts only estimate the framing overhead, and the error must not accumulate.
        self.consumed, self.queued = min(self.consumed, self.received), max(self.queued, self.sent)
        return True

    def disconnect(self) -> None:
        with suppress(OSError), self._socket() as connection:
            connection.shutdown(_socket.SHUT_RDWR)

    @contextmanager
    def _socket(self) -> Iterator[_socket.socket]:
        with _borrowed(self.descriptor) as connection:
            if connection.getpeername() != self._peer:
                raise OSError("the descriptor was reused")
            yield connection


def port_of(listener: int) -> int:
    with _borrowed(listener) as borrowed:
        return int(borrowed.getsockname()[1])


def set_accepting(listener: int, accepts: bool) -> None:
    """Make Linux accept or drop connection attempts. libzmq cannot stop listening without closing all connections."""
    with suppress(OSError), _borrowed(listener) as borrowed:
        if accepts:
            borrowed.setsockopt(_socket.SOL_SOCKET, _SO_DETACH_FILTER, 0)
        else:
            borrowed.setsockopt(_socket.SOL_SOCKET, _SO_ATTACH_FILTER, _DROP_ALL)


@contextmanager
def _borrowed(descriptor: int) -> Iterator[_socket.socket]:
    """Wrap a descriptor that libzmq owns, without closing it. Raises `OSError` if it is already closed."""
    borrowed = _socket.socket(type=_TYPE, fileno=descriptor)
    try:
        yield borrowed
    finally:
        borrowed.detach()
