"""Limits the connections of a ROUTER socket, so that the node can always open files and reach its peers.

libzmq accepts connections until it runs out of file descriptors, and cannot stop listening without closing the existing
ones. So connections are counted through a monitor socket, and a Linux socket filter drops new attempts at the limit.
"""

from __future__ import annotations

import ctypes
import logging
import socket
import struct
import threading
from collections.abc import Callable, Iterator
from contextlib import contextmanager, suppress
from typing import Any

import zmq
from zmq import zmq_poll

REFUSED_SECONDS = 1.0
STARTUP_BURST = 4_000  # the most connections expected while a node starts

_SO_ATTACH_FILTER, _SO_DETACH_FILTER = 26, 27
_INSTRUCTION = ctypes.create_string_buffer(struct.pack("=HBBI", 6, 0, 0, 0), 8)  # BPF "return 0": drop the packet
_DROP_ALL = struct.pack("HP", 1, ctypes.addressof(_INSTRUCTION))

_EVENT = struct.Struct("=Hi")  # event type and connection descriptor

log = logging.getLogger(__name__)


class Admission:
    """Admission control for `router`. Create it before binding the socket, and call `hold` afterwards.

    A few connections beyond the limit stay open, with their descriptors in `refused`, so that they can receive an
    error. Once these spare slots are full, new attempts are dropped and the rejected connections are closed after
    REFUSED_SECONDS.

    Args:
        limit: The number of connections to serve, oldest first. Those passed to `serve_last` have the lowest priority.
        on_auth_failure: Called with the IP address ("" if unknown) of each client whose credentials are missing or
            belong to another cluster.
        what: The name of the port in the configuration, for log messages.
    """

    def __init__(
        self,
        context: zmq.Context[Any],
        router: zmq.Socket[bytes],
        limit: int,
        on_auth_failure: Callable[[str], None] | None = None,
        what: str = "client",
    ) -> None:
        self.refused: set[int] = set()
        self.monitor: zmq.Socket[bytes] = context.socket(zmq.PAIR)
        self._limit = limit
        self._what = what
        self._spare = min(64, 1 + limit // 8)
        self._listeners: list[int] = []
        self._is_open = True
        # Descriptors in order of arrival, with the remote address if authentication is enabled.
        self._connections: dict[int, str] = {}
        self._last: set[int] = set()  # descriptors passed to `serve_last`
        self._on_auth_failure = on_auth_failure
        self._has_failed = False  # a handshake just failed; the next event identifies its connection
        address = f"inproc://connections of {id(self)}"
        events = zmq.EVENT_LISTENING | zmq.EVENT_ACCEPTED | zmq.EVENT_DISCONNECTED
        if on_auth_failure is not None:
            events |= zmq.EVENT_HANDSHAKE_FAILED_PROTOCOL
        router.monitor(address, int(events))
        self.monitor.setsockopt(zmq.LINGER, 0)
        self.monitor.setsockopt(zmq.RCVHWM, 0)  # libzmq's thread would wait for a reader
        self.monitor.connect(address)
        self._waiting = [(self.monitor, int(zmq.POLLIN))]
        self.descriptor = int(self.monitor.getsockopt(zmq.FD))  # readable when `update` has something to do
        self._count()  # ZeroMQ signals the descriptor only after a poll has found the socket empty

    def hold(self) -> None:
        """If the limit is low, block new connections until the first `update`.

        Otherwise a burst of clients could use up the descriptors that the node needs to start. A client that connects
        in the meantime may be delayed by a second.
        """
        if self._limit < STARTUP_BURST:
            self._count()
            self._open(False)

    def update(self) -> None:
        """Process connect and disconnect events, and enforce the limit."""
        self._count()
        surplus: list[int] = []
        if len(self._connections) > self._limit:
            served = min(self._limit, len(self._connections) - len(self._last))
            surplus = sorted(self._connections, key=self._last.__contains__)[served:]
        if surplus and not self.refused:
            log.warning(
                "the %s port has %d connections, the maximum for the open file limit: rejecting new connections. "
                "Raise the limit (ulimit -n, or LimitNOFILE in systemd), or close unused connections",
                self._what,
                self._limit,
            )
        self.refused = set(surplus)
        self._disconnect(surplus[self._spare :])  # they connected before Linux dropped the attempts
        if self._is_open and len(surplus) >= self._spare:
            self._open(False)
            later = threading.Timer(REFUSED_SECONDS, self._disconnect, [surplus[: self._spare]])
            later.daemon = True
            later.start()
        elif not self._is_open and not surplus:
            self._open(True)

    def serve_last(self, descriptor: int) -> str:
        """Give a misdirected connection the lowest priority. Return its IP address, or "" if unknown."""
        self._count()  # it may have come after the last `update`
        if descriptor not in self._connections:
            return ""  # already closed, or an old ZMTP version for which libzmq reports no descriptor
        self._last.add(descriptor)
        return _address_of(descriptor)

    def _count(self) -> None:
        while zmq_poll(self._waiting, 0):
            event, descriptor = _EVENT.unpack(self.monitor.recv_multipart()[0])
            if event == zmq.EVENT_HANDSHAKE_FAILED_PROTOCOL:
                self._has_failed = True
                continue
            address = self._connections.pop(descriptor, "")
            self._last.discard(descriptor)
            if self._has_failed and self._on_auth_failure is not None:
                self._on_auth_failure(address)
            self._has_failed = False
            if event == zmq.EVENT_LISTENING:
                self._listeners.append(descriptor)
            elif event == zmq.EVENT_ACCEPTED:
                self._connections[descriptor] = _address_of(descriptor) if self._on_auth_failure else ""

    def _disconnect(self, descriptors: list[int]) -> None:
        for descriptor in descriptors:
            if descriptor in self.refused:  # otherwise it has since been admitted or closed
                with suppress(OSError), _borrowed(descriptor) as connection:
                    connection.shutdown(socket.SHUT_RDWR)

    def _open(self, is_open: bool) -> None:
        self._is_open = is_open
        for descriptor in self._listeners:
            with suppress(OSError), _borrowed(descriptor) as listener:  # only Linux knows the option
                if is_open:
                    listener.setsockopt(socket.SOL_SOCKET, _SO_DETACH_FILTER, 0)
                else:
                    listener.setsockopt(socket.SOL_SOCKET, _SO_ATTACH_FILTER, _DROP_ALL)

    def close(self) -> None:
        """Close the monitor. Call it before the router is closed."""
        self.monitor.close()


def _address_of(descriptor: int) -> str:
    """Return the IP address at the other end of a connection, or "" if it is gone already."""
    with suppress(OSError), _borrowed(descriptor) as connection:
        return str(connection.getpeername()[0])
    return ""


@contextmanager
def _borrowed(descriptor: int) -> Iterator[socket.socket]:
    """Wrap a descriptor that libzmq owns, without closing it. Raises `OSError` if it is already closed."""
    borrowed = socket.socket(fileno=descriptor)
    try:
        yield borrowed
    finally:
        borrowed.detach()
