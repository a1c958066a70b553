"""Links that lose and delay frames. They wrap a node's port to its peers if its config has `chaos: true`."""

from __future__ import annotations

import heapq
import math
from collections.abc import Callable
from random import Random
from typing import TYPE_CHECKING

from zraft.actors.transport import Transport
from zraft.bus.actor import Context
from zraft.faults.state import Faults
from zraft.messages import LinkedPeers
from zraft.raft import Address
from zraft.wire import WireError
from zraft.wire.peers import unpack_peer_frame

if TYPE_CHECKING:
    from zraft.bus.ports import PeerPort

MAX_HELD_FRAMES = 20_000
MAX_HELD_BYTES = 64 * 1024 * 1024
"""Limits of the delayed frames. Any more are lost, as in a router with a full queue."""

CUT = 1.0


class FaultyPeerPort:
    """A PeerPort with the faults of `faults`. It keeps delayed frames while transport is restarted.

    Its user calls `take_due` at `due_ms` or later. A delayed frame is lost if its link is cut meanwhile. `now_ms`:
    returns monotonic time.
    """

    def __init__(self, port: PeerPort, faults: Faults, rng: Random, now_ms: Callable[[], int]) -> None:
        self._port = port
        self._faults = faults
        self._rng = rng
        # A heap of (due, number, direction, peer, frame, bulky).
        self._held: list[tuple[float, int, str, str, bytes, bool]] = []
        self._held_bytes = 0
        self._last_number = 0
        self._now_ms = now_ms
        self.peers: tuple[str, ...] = ()
        self.watch = port.watch
        self.close = port.close

    @property
    def has_faults(self) -> bool:
        return self._faults.any_link

    @property
    def surplus_parts(self) -> int:
        return self._port.surplus_parts

    @property
    def may_have_frames(self) -> bool:
        return self._port.may_have_frames

    @property
    def due_ms(self) -> int | None:
        """The monotonic time at which the next delayed frame is due; None: there is none."""
        return math.ceil(self._held[0][0]) if self._held else None

    def set_peers(self, addresses: dict[str, str]) -> None:
        self.peers = tuple(addresses)
        self._port.set_peers(addresses)

    def drain(self, limit: int) -> list[bytes]:
        frames = self._port.drain(limit)
        self._faults.refresh()
        if not self._faults.any_link:
            return frames
        return [frame for frame in frames if self._passes("in", _sender(frame), frame)]

    def send(self, peer: str, frame: bytes, bulky: bool = False) -> bool:
        """Send a frame. Return True also if a fault loses it on the way."""
        self._faults.refresh()
        if self._faults.any_link and not self._passes("out", peer, frame, bulky):
            return True
        return self._port.send(peer, frame, bulky)

    def take_due(self) -> list[bytes]:
        """Send the outgoing frames that are due, and return the incoming ones."""
        self._faults.refresh()
        frames = []
        now_ms = self._now_ms()
        while self._held and self._held[0][0] <= now_ms:
            _, _, direction, peer, frame, bulky = heapq.heappop(self._held)
            self._held_bytes -= len(frame)
            if self._faults.link(peer, direction).drop >= CUT:
                continue
            if direction == "in":
                frames.append(frame)
            else:
                self._port.send(peer, frame, bulky)
        return frames

    def _passes(self, direction: str, peer: str, frame: bytes, bulky: bool = False) -> bool:
        """Return whether the frame passes at once. Otherwise it is lost or delayed."""
        drop, (least_ms, most_ms) = self._faults.link(peer, direction)
        if drop and self._rng.random() < drop:
            return False
        if not most_ms:
            return True
        if len(self._held) < MAX_HELD_FRAMES and self._held_bytes + len(frame) <= MAX_HELD_BYTES:
            self._last_number += 1
            self._held_bytes += len(frame)
            due_ms = self._now_ms() + self._rng.uniform(least_ms, most_ms)
            heapq.heappush(self._held, (due_ms, self._last_number, direction, peer, frame, bulky))
        return False


def _sender(frame: bytes) -> str:
    try:
        return unpack_peer_frame(frame).sender
    except WireError:
        return ""  # no frame of a peer: transport drops and counts it


class FaultyTransport(Transport):
    """The transport actor, which also wakes up when its FaultyPeerPort has a frame due."""

    def __init__(self, context: Context, node: str, own: Address) -> None:
        super().__init__(context, node, own)
        self.faulty_port: FaultyPeerPort = context.ports["peers"]

    def on_start(self) -> None:
        self.wakeup_ms = self.faulty_port.due_ms  # of frames that were delayed before a restart

    def connect(self) -> None:
        super().connect()
        self.context.send("supervisor", LinkedPeers(self.faulty_port.peers))

    def on_wakeup(self, now_ms: int) -> None:
        frames = self.faulty_port.take_due()
        if frames:
            self.receive_frames("peers", frames)

    def goes_in_parts(self, peer: str, bodies: list[bytes]) -> bool:
        """A fault meets whole messages. TCP loses no part between others, nor lets one overtake another: if a fault did
        so, hardly any message of many parts would arrive."""
        return not self.faulty_port.has_faults and super().goes_in_parts(peer, bodies)

    def end_batch(self) -> None:
        super().end_batch()
        self.wakeup_ms = self.faulty_port.due_ms
