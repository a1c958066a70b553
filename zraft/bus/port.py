"""The interface between an actor's network port and the event loop. `zraft.ports` implements it."""

from __future__ import annotations

from collections.abc import Callable
from typing import Any, Protocol

Listen = Callable[[Any], None]
"""Registers a ZeroMQ socket or a file descriptor with the event loop, which calls `drain` when it is readable."""


class Port(Protocol):
    """A port belongs to one actor, and stays open across its restarts.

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
