"""Limits the connections and queues of a ROUTER socket, so that the node never runs out of descriptors or memory.

libzmq's I/O thread accepts connections and reads from them even while the port's actor is busy or stalled. So the
limits are enforced by a thread too. Like libzmq's, it is part of the port and touches no actor and no message.
"""

from __future__ import annotations

import logging
import os
import select
import struct
import threading
import time
from collections import Counter, deque
from collections.abc import Callable
from contextlib import suppress
from itertools import count, islice
from typing import Any

import zmq

from zraft.bus.accepted import GREETING_BYTES, REJECTION_BYTES, Accepted, port_of, set_accepting
from zraft.bus.poller import is_readable

REFUSED_SECONDS = 1.0
IDLE_MS = 10_000  # longer than a watch request waits for its response
STARTUP_BURST = 4_000  # the most connections expected while a node starts
MAX_HANDSHAKES = 1_024
MAX_HANDSHAKE_BYTES = 16 * 1024  # libzmq would buffer a whole frame from an unauthenticated sender
EVICTIONS_PER_SECOND = 500
"""Evicted clients reconnect at once. Beyond this rate, attempts are dropped so that TCP makes them back off."""
EVICTION_BURST_SECONDS = 0.2
SMALL_QUEUE_BYTES = 1024 * 1024  # every connection may queue this much in each direction
MAX_QUEUED_BYTES = 128 * 1024 * 1024  # for all larger queues together, in each direction
FRAMING_BYTES = 64  # at least what ZMTP and CURVE add to a frame
SWEEP_SECONDS = 0.1
SWEEP_CONNECTIONS = 128  # established connections inspected per sweep

_EVENT = struct.Struct("=Hi")  # event type and connection descriptor
_NUMBERS = count()

Pool = dict[int, Accepted]
"""Connections by descriptor, oldest first."""

log = logging.getLogger(__name__)


class Admission:
    """Admission control for `router`. Create it before binding the socket.

    A connection is *handshaking*, then *silent*, and *active* from its first frame. Only active connections have a
    claim to a slot; the others are evicted when the port is full.

    A few active connections beyond the limit stay open, with their descriptors in `refused`, so that they can receive
    an error. Once these spare slots are full, new attempts are dropped and the rejected connections are closed after
    REFUSED_SECONDS.

    Args:
        limit: The number of active connections to serve, oldest first.
        on_auth_failure: Called with the IP address ("" if unknown) of each client whose credentials are missing or
            belong to another cluster. None if authentication is disabled.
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
        self._limit = limit
        self._what = what
        self._spare = min(64, 1 + limit // 8)
        self._listeners: dict[int, int] = {}  # descriptor -> port number
        self._is_open = True
        self._all: Pool = {}  # each is also in exactly one of the next four
        self._handshaking: Pool = {}
        self._silent: Pool = {}
        self._misdirected: Pool = {}
        self._active: Pool = {}
        self._congested: Pool = {}  # those with more than SMALL_QUEUE_BYTES in a queue
        self._by_identity: dict[bytes, Accepted] = {}
        self._untracked: deque[bytes] = deque(maxlen=1024)  # old ZMTP versions, for which libzmq reports no descriptor
        self._per_address: Counter[str] = Counter()
        self._unswept: list[int] = []
        self._abandoned_bytes = 0  # unread input of evicted connections, which libzmq keeps until the actor reads it
        self._sweep_at = self._idle_check_at = self._had_room_at = self._evictions_paid_at = 0.0
        self._on_auth_failure = on_auth_failure
        self._has_failed = False  # a handshake just failed; the next event identifies its connection
        address = f"inproc://connections-{next(_NUMBERS)}"
        events = zmq.EVENT_LISTENING | zmq.EVENT_ACCEPTED | zmq.EVENT_DISCONNECTED
        if on_auth_failure is not None:
            events |= zmq.EVENT_HANDSHAKE_FAILED_PROTOCOL
        self._router = router
        self._monitor: zmq.Socket[bytes] = context.socket(zmq.PAIR)
        router.monitor(address, int(events))
        self._monitor.setsockopt(zmq.LINGER, 0)
        self._monitor.setsockopt(zmq.RCVHWM, 0)  # libzmq's thread would wait for a reader
        self._monitor.connect(address)
        self.descriptor, self._wake_actor = os.pipe()  # readable when the actor must call `resume`
        self._lock = threading.Lock()
        self._is_started = False

    # --- called by the port

    def hold(self) -> None:
        """If the limit is low, block new connections until `start`.

        Otherwise a burst of clients could use up the descriptors that the node needs to start. A client that connects
        in the meantime may be delayed by a second.
        """
        if self._limit < STARTUP_BURST:
            self._read_events()
            self._open(False)

    def start(self) -> None:
        """Start enforcing the limits. This is idempotent."""
        if not self._is_started:
            self._is_started = True
            self._update()
            threading.Thread(target=self._run, name=f"{self._what} port", daemon=True).start()

    def resume(self) -> None:
        """Accept connections again after the receive queue overflowed, now that the actor is running."""
        with self._lock:
            if self._abandoned_bytes:
                self._abandoned_bytes = 0
                os.read(self.descriptor, 1)

    def on_frame(self, descriptor: int, identity: bytes, size: int, is_valid: bool) -> None:
        """Record that the actor has read a frame. `descriptor` is -1 if unknown."""
        with self._lock:
            connection = self._active.get(descriptor)
            if connection is None or identity not in connection.identities:
                connection = self._classify(descriptor, identity, is_valid)
            if connection is not None:
                connection.consumed += size + FRAMING_BYTES
            elif descriptor < 0 and identity not in self._untracked:
                self._untracked.append(identity)

    def is_connected(self, identity: bytes) -> bool:
        return identity in self._by_identity or identity in self._untracked

    def reserve(self, identity: bytes, size: int) -> bool:
        """Count `size` bytes toward a connection's send queue, or return False if there is no room."""
        with self._lock:
            connection = self._by_identity.get(identity)
            if connection is None:
                return True
            if connection.unsent > SMALL_QUEUE_BYTES:
                self._inspect(connection)
                total = sum(other.unsent for other in self._congested.values())
                if connection.unsent > SMALL_QUEUE_BYTES and total > MAX_QUEUED_BYTES:
                    return False
            connection.queued += size
            return True

    def release(self, identity: bytes, size: int) -> None:
        """Undo `reserve` for a frame that libzmq did not accept."""
        with self._lock:
            if identity in self._by_identity:
                self._by_identity[identity].queued -= size

    def close(self) -> None:
        """Close the monitor, which ends the thread. Call it before the router is closed."""
        with self._lock:
            if not self._monitor.closed:
                self._router.disable_monitor()  # libzmq's thread would block on an event that has no reader
                self._monitor.close()
                os.close(self.descriptor)
                os.close(self._wake_actor)

    # --- tracking connections

    def _run(self) -> None:
        with suppress(zmq.ZMQError):  # the monitor was closed
            poll = select.poll()
            with self._lock:
                poll.register(int(self._monitor.getsockopt(zmq.FD)), select.POLLIN)
            while True:
                poll.poll(SWEEP_SECONDS * 1000)
                with self._lock:
                    self._update()

    def _update(self) -> None:
        self._read_events()
        now = time.monotonic()
        if now >= self._sweep_at:
            self._sweep_at = now + SWEEP_SECONDS
            self._sweep()
            self._limit_unread()
        self._limit_active()
        self._open(self._may_accept())

    def _read_events(self) -> None:
        for number in count():
            if not is_readable(self._monitor):
                return
            if number == MAX_HANDSHAKES:  # connections arrive faster than this loop runs, and the actor needs the lock
                self._open(False)
            self._on_event(*_EVENT.unpack(self._monitor.recv_multipart()[0]))

    def _on_event(self, event: int, descriptor: int) -> None:
        if event == zmq.EVENT_HANDSHAKE_FAILED_PROTOCOL:
            self._has_failed = True
            return
        ended = self._all.get(descriptor)
        if ended is not None:
            self._forget(ended)
        if self._has_failed and self._on_auth_failure is not None:
            self._on_auth_failure("" if ended is None else ended.address)
        self._has_failed = False
        if event == zmq.EVENT_LISTENING:
            self._listeners[descriptor] = port_of(descriptor)
        elif event == zmq.EVENT_ACCEPTED:
            connection = Accepted(descriptor, self._listeners.values())
            if connection.address:
                self._all[descriptor] = self._handshaking[descriptor] = connection
                self._per_address[connection.address] += 1
                self._make_room()

    def _classify(self, descriptor: int, identity: bytes, is_valid: bool) -> Accepted | None:
        self._read_events()  # the frame may have overtaken its connection's event
        connection = self._all.get(descriptor)
        if connection is None:
            return None
        self._inspect(connection)
        if descriptor in self._handshaking:
            return None  # the frame is from an earlier connection with this descriptor
        self._move(connection, self._active if is_valid else self._misdirected)
        connection.identities.add(identity)
        self._by_identity[identity] = connection
        self._limit_active()
        if not self._may_accept():
            self._open(False)
        return connection

    def _inspect(self, connection: Accepted) -> None:
        has_counters = connection.refresh()
        is_established = connection.sent > (REJECTION_BYTES if self._on_auth_failure else GREETING_BYTES)
        if connection.descriptor in self._handshaking and (is_established or not has_counters):
            self._move(connection, self._silent)
        if max(connection.unread, connection.unsent) > SMALL_QUEUE_BYTES:
            self._congested[connection.descriptor] = connection
        else:
            self._congested.pop(connection.descriptor, None)

    def _sweep(self) -> None:
        self._unswept = self._unswept or list(self._all)
        for descriptor in dict.fromkeys([*self._handshaking, *self._congested, *self._unswept[-SWEEP_CONNECTIONS:]]):
            if connection := self._all.get(descriptor):
                self._inspect(connection)
                is_unauthenticated = self._on_auth_failure is not None and descriptor in self._handshaking
                if is_unauthenticated and connection.received > MAX_HANDSHAKE_BYTES:
                    self._evict(connection, "its handshake is too large")
        del self._unswept[-SWEEP_CONNECTIONS:]

    def _move(self, connection: Accepted, to: Pool | None) -> None:
        for pool in (self._handshaking, self._silent, self._misdirected, self._active):
            pool.pop(connection.descriptor, None)
        if to is not None:
            to[connection.descriptor] = connection

    def _forget(self, connection: Accepted) -> None:
        self._move(connection, None)
        del self._all[connection.descriptor]
        self._congested.pop(connection.descriptor, None)
        for identity in connection.identities:
            if self._by_identity.get(identity) is connection:  # a client may choose its ID, and reconnect with it
                del self._by_identity[identity]
        self._per_address[connection.address] -= 1
        if not self._per_address[connection.address]:
            del self._per_address[connection.address]

    # --- enforcing the limits

    def _make_room(self) -> None:
        while len(self._all) > self._limit + self._spare or len(self._handshaking) > MAX_HANDSHAKES:
            # Unauthenticated connections alone must never displace an authenticated one, such as an idle peer link.
            is_full = len(self._all) - len(self._handshaking) > self._limit
            pool = self._misdirected or (self._silent if is_full and self._silent else self._handshaking)
            oldest = islice(pool.values(), SWEEP_CONNECTIONS)
            victim = max(oldest, key=lambda connection: self._per_address[connection.address])
            self._inspect(victim)
            if victim.descriptor in pool:  # otherwise it has completed its handshake
                self._evict(victim, "the port is full, and it has sent no valid request")

    def _limit_active(self) -> None:
        now = time.monotonic()
        if len(self._active) > self._limit and now >= self._idle_check_at:
            self._idle_check_at = now + SWEEP_SECONDS
            for connection in [connection for connection in self._active.values() if connection.idle_ms >= IDLE_MS]:
                if len(self._active) > self._limit and connection.refresh() and connection.idle_ms >= IDLE_MS:
                    self._evict(connection, "the port is full, and it is idle")
        surplus = set(islice(reversed(self._active), max(0, len(self._active) - self._limit)))
        if surplus and not self.refused:
            log.warning(
                "the %s port has %d connections, the maximum for the open file limit: rejecting new connections. "
                "Raise the limit (ulimit -n, or LimitNOFILE in systemd), or close unused connections",
                self._what,
                self._limit,
            )
        self.refused = surplus
        if len(surplus) < self._spare:
            self._had_room_at = now
        elif now >= self._had_room_at + REFUSED_SECONDS:
            self._had_room_at = now
            for descriptor in surplus:
                self._evict(self._active[descriptor], "the port is full")

    def _limit_unread(self) -> None:
        """Disconnect the largest senders. A high-water mark counts only frames, and is unsafe: see `net.options`."""
        senders = [connection for connection in self._congested.values() if connection.unread > SMALL_QUEUE_BYTES]
        total = self._abandoned_bytes
        for connection in sorted(senders, key=lambda connection: connection.unread):
            total += connection.unread
            if total > MAX_QUEUED_BYTES:
                if not self._abandoned_bytes:
                    os.write(self._wake_actor, b"\0")
                self._abandoned_bytes += connection.unread
                self._evict(connection, "it sends faster than this node reads")

    def _evict(self, connection: Accepted, why: str) -> None:
        now = time.monotonic()
        self._evictions_paid_at = min(now + 1, max(now, self._evictions_paid_at) + 1 / EVICTIONS_PER_SECOND)
        if not self._may_accept():
            self._open(False)
        connection.disconnect()
        self._forget(connection)
        log.warning("closed a connection from %s to the %s port: %s", connection.address, self._what, why)

    def _may_accept(self) -> bool:
        is_churning = self._evictions_paid_at > time.monotonic() + EVICTION_BURST_SECONDS
        return len(self.refused) < self._spare and not is_churning and not self._abandoned_bytes

    def _open(self, is_open: bool) -> None:
        if is_open != self._is_open:
            self._is_open = is_open
            for descriptor in self._listeners:
                set_accepting(descriptor, is_open)
