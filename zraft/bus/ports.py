"""A node's ZeroMQ network sockets. Each port belongs to one actor and stays open across its restarts.

Frames are read one part at a time, because the multipart calls take twice as long. Multipart messages are dropped.
Sending never blocks: a frame that cannot be queued is dropped, and Raft or the client retries.
"""

from __future__ import annotations

import logging
import time
from collections.abc import Callable
from contextlib import suppress
from itertools import product
from typing import Any, Protocol

import zmq

from zraft.auth.access import RefusalLog
from zraft.auth.connection import connection_of, identity_of
from zraft.bus.admission import Admission
from zraft.bus.poller import NOBLOCK, is_readable, send_frame
from zraft.net.dealer import CHECK_SECONDS, Dealer
from zraft.net.listening import PortInUse, bind_address
from zraft.net.options import Security, set_options
from zraft.wire import MAX_FRAME_BYTES
from zraft.wire.peers import is_from_node

CLIENT_HWM = 200  # send queue limit per connection, in frames
PEER_HWM = 100
CLIENT_BACKLOG = 5_000
"""The receive queue limit per connection, in frames. Beyond it, TCP applies backpressure.

`zraft.Client` must stay below this limit (`route.MAX_IN_FLIGHT`): see RCVHWM in `net.options`.
"""
_MORE_FOLLOWS = int(zmq.SNDMORE | zmq.NOBLOCK)  # an int, because flag arithmetic takes two microseconds

Listen = Callable[..., None]
"""Registers a socket with the event loop. When it is readable, the optional callback runs, or else `drain`."""

log = logging.getLogger(__name__)


class Port(Protocol):
    """The interface between a port and its host's event loop.

    `may_have_frames` is true if frames may be waiting although no descriptor is readable. A ZeroMQ descriptor is
    edge-triggered and a send can consume the edge, so it is reliable only between a full drain and the next send.
    """

    may_have_frames: bool

    def watch(self, listen: Listen) -> None:
        """Call `listen` for each socket to poll, including sockets opened later."""

    def drain(self, limit: int) -> list[Any]:
        """Return up to `limit` frames that are waiting. Does not block."""

    def close(self) -> None:
        """Close the sockets."""


def _source_of(part: zmq.Frame) -> int:
    """Return the descriptor of a frame's connection, or -1 for old ZMTP versions, which provide none."""
    try:
        return int(part.get(zmq.SRCFD))
    except zmq.ZMQError:
        return -1


class RouterPort:
    """A bound ROUTER socket. `drain` returns (routing ID, frame) pairs, and `endpoints` lists the bound addresses.

    Args:
        what: The name of the port in the configuration, for messages.
        hwm: The send queue limit per connection, in frames.
        backlog: The receive queue limit per connection, or 0 for no limit.
        connections: The maximum number of connections to serve, or 0 for no limit.
        security: Enables authentication. Connection IDs (`zraft.auth.connection`) then replace routing IDs.
        is_ours: Checks that a frame uses this port's protocol. Senders of other frames get the lowest priority.

    Raises:
        PortInUse: The address cannot be bound.
    """

    def __init__(
        self,
        context: zmq.Context[Any],
        address: str,
        what: str,
        hwm: int,
        backlog: int = 0,
        connections: int = 0,
        security: Security | None = None,
        is_ours: Callable[[bytes], bool] | None = None,
    ) -> None:
        self._requires_auth = security is not None
        self._is_ours = is_ours
        self._refusals = RefusalLog(log)
        self.surplus_parts = 0  # messages dropped as multipart or misdirected
        self.auth_failures = 0  # connection attempts rejected for missing credentials
        self.surplus_connections: set[bytes] = set()  # senders over the connection limit, which get an error
        self._socket = context.socket(zmq.ROUTER)
        set_options(self._socket, hwm, security)
        self._socket.setsockopt(zmq.RCVHWM, backlog)
        self._socket.setsockopt(zmq.ROUTER_MANDATORY, 1)  # so that dropped frames are not counted as queued
        self._socket.setsockopt(zmq.BACKLOG, min(512, connections or 512))
        self._admission: Admission | None = None
        if connections:
            on_auth_failure = self._log_refusal if self._requires_auth else None
            self._admission = Admission(context, self._socket, connections, on_auth_failure, what)
        self.endpoints: list[str] = []
        try:
            bind_address(self._bind, address, what)
        except PortInUse:
            self.close()
            raise
        if self._admission is not None and is_ours is None:  # peers must connect without delay
            self._admission.hold()
        self.may_have_frames = True

    def _bind(self, endpoint: str) -> None:
        self._socket.setsockopt(zmq.IPV6, endpoint.startswith("tcp://["))
        self._socket.bind(endpoint)
        self.endpoints.append(self._socket.getsockopt_string(zmq.LAST_ENDPOINT))

    def _log_refusal(self, address: str) -> None:
        self.auth_failures += 1
        reason = "its credentials are missing or belong to another cluster"
        who = "a client" if self._is_ours is None else "a node"
        self._refusals.add(time.monotonic_ns() // 1_000_000, address or "an unknown address", who, reason)

    def _drop_misdirected(self, part: zmq.Frame) -> None:
        self.surplus_parts += 1
        address = ""
        with suppress(zmq.ZMQError):  # old ZMTP versions provide none
            address = str(part.get("Peer-Address"))
        reason = "it does not use the peer protocol; clients must connect to this node's `client` address"
        self._refusals.add(time.monotonic_ns() // 1_000_000, address or "an unknown address", "a program", reason)

    def watch(self, listen: Listen) -> None:
        if self._admission is not None:
            self._admission.start()
            listen(self._admission.descriptor, self._admission.resume)
        listen(self._socket)

    def drain(self, limit: int) -> list[tuple[bytes, bytes]]:
        """As `Port.drain`, but stops after MAX_FRAME_BYTES."""
        frames: list[tuple[bytes, bytes]] = []
        admission = self._admission
        if admission is not None and not admission.refused:
            self.surplus_connections.clear()
        socket = self._socket
        size = 0
        self.may_have_frames = True
        for count in range(limit):
            if size > MAX_FRAME_BYTES:
                break
            # Asking costs two system calls per frame, and an exception costs more once, so only short bursts ask.
            try:
                identity = socket.recv(NOBLOCK) if count > 1 or is_readable(socket) else None
            except zmq.Again:
                identity = None
            if identity is None:
                self.may_have_frames = False
                break
            part = socket.recv(NOBLOCK, copy=False)
            frame, descriptor, is_multipart = part.bytes, _source_of(part), part.more
            length = len(frame)
            while part.more:
                part = socket.recv(zmq.NOBLOCK, copy=False)
                length += len(part)
            size += length
            is_ours = self._is_ours is None or self._is_ours(frame)
            if admission is not None:
                admission.on_frame(descriptor, identity, length, is_ours)
            if is_multipart:
                self.surplus_parts += 1
                continue
            if self._requires_auth:
                identity = connection_of(identity, part.get("User-Id"))
                if not identity:
                    self.surplus_parts += 1
                    continue
            if not is_ours:
                self._drop_misdirected(part)
                continue
            if admission is not None and admission.refused:
                is_surplus = descriptor in admission.refused
                (self.surplus_connections.add if is_surplus else self.surplus_connections.discard)(identity)
            frames.append((identity, frame))
        return frames

    def is_connected(self, identity: bytes) -> bool:
        """Return whether the sender of an earlier frame is still connected, or True if that is unknown."""
        if self._requires_auth:
            identity = identity_of(identity)
        return self._admission is None or self._admission.is_connected(identity)

    def send(self, identity: bytes, frame: bytes) -> None:
        """Send to one connection. The frame is dropped if the connection has ended or its queue is full."""
        self.may_have_frames = True
        if self._requires_auth:
            identity = identity_of(identity)
        if self._admission is not None and not self._admission.reserve(identity, len(frame)):
            return
        try:
            send_frame(self._socket, identity, _MORE_FOLLOWS)
            send_frame(self._socket, frame, NOBLOCK)
        except zmq.ZMQError as error:
            if error.errno not in (zmq.EAGAIN, zmq.EHOSTUNREACH):
                raise
            if self._admission is not None:
                self._admission.release(identity, len(frame))

    def close(self) -> None:
        if self._admission is not None:
            self._admission.close()
        self._socket.close()


class PeerPort:
    """The links to the other nodes: one bound ROUTER to receive, and two DEALERs for each peer to send.

    One DEALER is for frames that may be large (`bulky`), so that heartbeats and votes on the other never wait for them.
    """

    def __init__(
        self,
        context: zmq.Context[Any],
        address: str,
        listening: Security | None = None,
        connecting: Security | None = None,
        connections: int = 0,
    ) -> None:
        self._context = context
        self._connecting = connecting
        self._router = RouterPort(
            context, address, "peer", PEER_HWM, connections=connections, security=listening, is_ours=is_from_node
        )
        self.endpoints = self._router.endpoints
        self.may_have_frames = True
        self._addresses: dict[str, str] = {}  # peer -> where to connect
        self._dealers: dict[tuple[str, bool], Dealer] = {}  # (peer, whether bulky) -> the socket
        self._check_at = 0.0
        self._link_errors: dict[str, str] = {}  # peer -> last logged connection error

    @property
    def surplus_parts(self) -> int:
        return self._router.surplus_parts

    def watch(self, listen: Listen) -> None:
        self._router.watch(listen)

    def drain(self, limit: int) -> list[bytes]:
        frames = self._router.drain(limit)
        self.may_have_frames = self._router.may_have_frames
        self._maintain_links()  # includes links that stay idle until an election
        return [frame for _, frame in frames]

    def _maintain_links(self) -> None:
        if time.monotonic() >= self._check_at:
            self._check_at = time.monotonic() + CHECK_SECONDS
            self._open_links()
            for (peer, is_bulky), dealer in self._dealers.items():
                dealer.maintain()
                if not is_bulky:
                    self._log_link_error(peer, dealer)

    def _log_link_error(self, peer: str, dealer: Dealer) -> None:
        trouble = dealer.trouble()
        if trouble != self._link_errors.get(peer, ""):
            self._link_errors[peer] = trouble
            if trouble:
                log.warning("no connection to %s: %s %s", peer, dealer.endpoint, trouble)

    def set_peers(self, addresses: dict[str, str]) -> None:
        """Connect to exactly these peers (ID -> address).

        Non-TCP addresses are ignored: they come from other nodes, and an inproc address could reach an actor's mailbox.
        """
        for link, dealer in list(self._dealers.items()):
            if addresses.get(link[0]) != dealer.endpoint:
                dealer.close()
                del self._dealers[link]
        self._addresses = {peer: address for peer, address in addresses.items() if address.startswith("tcp://")}
        self._open_links()

    def _open_links(self) -> None:
        """Open any missing links. An earlier attempt may have hit the open file limit."""
        for link in product(self._addresses, (False, True)):
            if link not in self._dealers:
                address = self._addresses[link[0]]
                with suppress(zmq.ZMQError):
                    self._dealers[link] = Dealer(self._context, address, PEER_HWM, False, self._connecting)

    def send(self, peer: str, frame: bytes, bulky: bool = False) -> bool:
        """Queue a frame. Return False if there is no link or its queue is full. Raft retransmits lost messages."""
        dealer = self._dealers.get((peer, bulky))
        if dealer is not None and dealer.send(frame):
            return True
        self._maintain_links()  # `drain` never runs on a node that its peers cannot reach
        return False

    def close(self) -> None:
        self._router.close()
        for dealer in self._dealers.values():
            dealer.close()


class ClusterPort:
    """Connects this node as a client of the cluster: a DEALER to each client endpoint, opened by the first send.
    `drain` returns (endpoint, frame)."""

    may_have_frames = True  # sends on these sockets can consume the read edge

    def __init__(self, context: zmq.Context[Any], security: Security | None = None) -> None:
        self._context = context
        self._security = security
        self._dealers: dict[str, Dealer] = {}
        self._listen: Listen | None = None

    def watch(self, listen: Listen) -> None:
        self._listen = listen
        for dealer in self._dealers.values():
            listen(dealer.socket)

    def send(self, endpoint: str, frame: bytes) -> bool:
        """Queue a frame. Return False if the endpoint is not connected yet or its queue is full."""
        dealer = self._dealers.get(endpoint)
        if dealer is None:
            try:
                dealer = Dealer(self._context, endpoint, CLIENT_HWM, security=self._security)
            except zmq.ZMQError:  # too many open files
                return False
            self._dealers[endpoint] = dealer
            if self._listen is not None:
                self._listen(dealer.socket)
        return dealer.send(frame)

    def drop(self, endpoint: str) -> None:
        """Disconnect from an endpoint until the next send. The socket stays open, because the host polls it."""
        dealer = self._dealers.get(endpoint)
        if dealer is not None:
            dealer.disconnect()

    def drop_all(self) -> None:
        """Close every connection, so that a restarted actor gets no responses to earlier requests."""
        for dealer in self._dealers.values():
            dealer.close()
        self._dealers.clear()

    def is_writable(self, endpoint: str) -> bool:
        dealer = self._dealers.get(endpoint)
        return dealer is not None and bool(dealer.socket.poll(0, zmq.POLLOUT))

    def drain(self, limit: int) -> list[tuple[str, bytes]]:
        frames: list[tuple[str, bytes]] = []
        for endpoint, dealer in self._dealers.items():
            while len(frames) < limit and dealer.socket.poll(0):
                frames.append((endpoint, dealer.socket.recv(zmq.NOBLOCK)))
        return frames

    def close(self) -> None:
        self.drop_all()
