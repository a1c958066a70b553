"""The ZeroMQ sockets that lead out of a node. A port belongs to one actor, and outlives its incarnations.

Frames are read with `recv`, one part at a time, because the multipart calls take twice as long. A message of more than
one frame is dropped. Sending never blocks: a frame that cannot be queued is dropped, and Raft or the client repeats it.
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
from zraft.bus.poller import is_readable
from zraft.net.dealer import LOOK_SECONDS, Dealer
from zraft.net.listening import PortInUse, bind_address
from zraft.net.options import Security, set_options
from zraft.wire import MAX_FRAME_BYTES
from zraft.wire.peers import is_from_node

CLIENT_HWM = 200  # frames that wait to be sent on one connection
PEER_HWM = 100
CLIENT_BACKLOG = 5_000
"""The most frames of one connection that wait to be read. After that TCP slows the sender down. `zraft.Client` never
has so many under way (`route.MAX_IN_FLIGHT`), and must not: see RCVHWM in `net.options`."""
_MORE_FOLLOWS = int(zmq.SNDMORE | zmq.NOBLOCK)  # an int, because calculating with these flags takes two microseconds

Listen = Callable[..., None]
"""Given a socket, it has `drain` called when the socket is readable; given a function, too, it has that called."""

log = logging.getLogger(__name__)


class Port(Protocol):
    """What a host needs of a port.

    `may_have_frames`: frames may be waiting although no descriptor is readable. The descriptor of a ZeroMQ socket
    becomes readable once, and a send resets it. It is reliable again when all frames were read and none was sent since.
    """

    may_have_frames: bool

    def watch(self, listen: Listen) -> None:
        """Call `listen` for each socket to wait on, also for those that are opened later."""

    def drain(self, limit: int) -> list[Any]:
        """Return up to `limit` frames that are waiting. Does not block."""

    def close(self) -> None:
        """Close the sockets."""


def _source_of(part: zmq.Frame) -> int:
    """Return the descriptor of the connection that a frame came from; -1: with old versions of ZMTP none is known."""
    try:
        return int(part.get(zmq.SRCFD))
    except zmq.ZMQError:
        return -1


class RouterPort:
    """A bound ROUTER. `drain` returns (routing id, frame); with `security`, `zraft.auth.connection` says what replaces
    the routing id.

    `hwm`: the most frames of one connection that wait to be sent. `backlog`: the most that wait to be read; 0: no
    limit. `connections`: the most that are served; 0: no limit. `is_ours`: whether a frame is for this port at all; who
    sends others is served last. `endpoints`: the IP addresses on which it listens. Raises PortInUse.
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
        self._has_keys = security is not None
        self._is_ours = is_ours
        self._refusals = RefusalLog(log)
        self.surplus_parts = 0  # how many messages were dropped here: of more than one frame, or not for this port
        self.without_key = 0  # how many attempts to connect were refused because there was no key
        self.surplus_connections: set[bytes] = set()  # have sent something, and are to be told that there are too many
        self._socket = context.socket(zmq.ROUTER)
        set_options(self._socket, hwm, security)
        self._socket.setsockopt(zmq.RCVHWM, backlog)
        self._socket.setsockopt(zmq.BACKLOG, min(512, connections or 512))
        self._admission: Admission | None = None
        if connections:
            on_without_key = self._log_refusal if self._has_keys else None
            self._admission = Admission(context, self._socket, connections, on_without_key, what)
        self.endpoints: list[str] = []
        try:
            bind_address(self._bind, address, what)
        except PortInUse:
            self.close()
            raise
        if self._admission is not None and is_ours is None:  # peers shall find each other at once
            self._admission.hold()
        self.may_have_frames = True

    def _bind(self, endpoint: str) -> None:
        self._socket.setsockopt(zmq.IPV6, endpoint.startswith("tcp://["))
        self._socket.bind(endpoint)
        self.endpoints.append(self._socket.getsockopt_string(zmq.LAST_ENDPOINT))

    def _log_refusal(self, address: str) -> None:
        self.without_key += 1
        reason = "it presents no key, or takes this node for one of another cluster"
        who = "a client" if self._is_ours is None else "a node"
        self._refusals.add(time.monotonic_ns() // 1_000_000, address or "an unknown address", who, reason)

    def _drop_stranger(self, descriptor: int) -> None:
        self.surplus_parts += 1
        address = ""
        if self._admission is not None:
            address = self._admission.serve_last(descriptor)
            self._admission.update()
        reason = "it does not speak as nodes do; clients connect to the port under `client` in this node's file"
        self._refusals.add(time.monotonic_ns() // 1_000_000, address or "an unknown address", "a program", reason)

    def watch(self, listen: Listen) -> None:
        if self._admission is not None:  # first, so that a new connection is known before its frames are read
            listen(self._admission.descriptor, self._admission.update)
        listen(self._socket)

    def drain(self, limit: int) -> list[tuple[bytes, bytes]]:
        """As `Port.drain`, but stops after MAX_FRAME_BYTES."""
        frames: list[tuple[bytes, bytes]] = []
        refused: set[int] = set()
        if self._admission is not None:
            refused = self._admission.refused
            if self.surplus_connections and not refused:
                self.surplus_connections.clear()
        socket = self._socket
        size = 0
        self.may_have_frames = True
        for _ in range(limit):
            if size > MAX_FRAME_BYTES:
                break
            if not is_readable(socket):
                self.may_have_frames = False
                break
            identity = socket.recv(zmq.NOBLOCK)
            part = socket.recv(zmq.NOBLOCK, copy=False)
            if part.more:
                self.surplus_parts += 1
                while part.more:
                    part = socket.recv(zmq.NOBLOCK, copy=False)
                continue
            if self._has_keys:
                identity = connection_of(identity, part.get("User-Id"))
                if not identity:
                    self.surplus_parts += 1
                    continue
            if refused:
                is_surplus = _source_of(part) in refused
                (self.surplus_connections.add if is_surplus else self.surplus_connections.discard)(identity)
            frame = part.bytes
            if self._is_ours is not None and not self._is_ours(frame):
                self._drop_stranger(_source_of(part))
                continue
            size += len(frame)
            frames.append((identity, frame))
        return frames

    def send(self, identity: bytes, frame: bytes) -> None:
        """Send to one connection. The frame is dropped if the connection has ended or its queue is full."""
        self.may_have_frames = True
        if self._has_keys:
            identity = identity_of(identity)
        try:
            self._socket.send(identity, _MORE_FOLLOWS)
            self._socket.send(frame, zmq.NOBLOCK)
        except zmq.Again:
            pass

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
        self._look_at = 0.0
        self._troubles: dict[str, str] = {}  # peer -> the problem that was logged last

    @property
    def surplus_parts(self) -> int:
        return self._router.surplus_parts

    def watch(self, listen: Listen) -> None:
        self._router.watch(listen)

    def drain(self, limit: int) -> list[bytes]:
        frames = self._router.drain(limit)
        self.may_have_frames = self._router.may_have_frames
        self._look_after_links()  # also after those on which nothing is sent before an election
        return [frame for _, frame in frames]

    def _look_after_links(self) -> None:
        if time.monotonic() >= self._look_at:
            self._look_at = time.monotonic() + LOOK_SECONDS
            self._open_links()
            for (peer, is_bulky), dealer in self._dealers.items():
                dealer.look_after()
                if not is_bulky:
                    self._tell_trouble(peer, dealer)

    def _tell_trouble(self, peer: str, dealer: Dealer) -> None:
        trouble = dealer.trouble()
        if trouble != self._troubles.get(peer, ""):
            self._troubles[peer] = trouble
            if trouble:
                log.warning("no connection to %s: %s %s", peer, dealer.endpoint, trouble)

    def set_peers(self, addresses: dict[str, str]) -> None:
        """Connect to these peers (id -> address) and to no others. Only TCP addresses are used: another node names
        them, and inproc addresses are the mailboxes of this node's actors."""
        for link, dealer in list(self._dealers.items()):
            if addresses.get(link[0]) != dealer.endpoint:
                dealer.close()
                del self._dealers[link]
        self._addresses = {peer: address for peer, address in addresses.items() if address.startswith("tcp://")}
        self._open_links()

    def _open_links(self) -> None:
        """Open the links that are missing: some could not be opened while too many files were open."""
        for link in product(self._addresses, (False, True)):
            if link not in self._dealers:
                address = self._addresses[link[0]]
                with suppress(zmq.ZMQError):
                    self._dealers[link] = Dealer(self._context, address, PEER_HWM, False, self._connecting)

    def send(self, peer: str, frame: bytes, bulky: bool = False) -> bool:
        """Queue a frame. Return False if there is no link or its queue is full; Raft sends again what is lost."""
        dealer = self._dealers.get((peer, bulky))
        if dealer is not None and dealer.send(frame):
            return True
        self._look_after_links()  # a node to which nobody can connect has no frames to drain
        return False

    def close(self) -> None:
        self._router.close()
        for dealer in self._dealers.values():
            dealer.close()


class ClusterPort:
    """Connects this node as a client of the cluster: a DEALER to each client endpoint, opened by the first send.
    `drain` returns (endpoint, frame)."""

    may_have_frames = True  # the same sockets are read and sent on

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
        """Queue a frame. Return False if the connection is not there yet or its queue is full."""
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
        """End the connection to an endpoint; the next send opens it again. The socket stays, as the host waits on
        it."""
        dealer = self._dealers.get(endpoint)
        if dealer is not None:
            dealer.disconnect()

    def drop_all(self) -> None:
        """Close every connection, so that the next incarnation of the actor gets no answers to earlier requests."""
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
