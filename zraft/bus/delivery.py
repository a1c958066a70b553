"""Which messages an actor is given, and when a requested kill takes effect.

Every start of an actor is an *incarnation* with a number of its own. A message carries the number of its sender's
incarnation, and that of the receiver as the sender knew it. It is delivered only if both are the present ones, because
nobody may act on a message from, or to, a dead incarnation. All consistency between actors rests on this rule.

The threads of a real node, the simulator and the unit tests run this same code, so the rule that is tested is the rule
that is shipped.
"""

from __future__ import annotations

from collections.abc import Callable
from typing import Any

from zraft.bus.actor import Actor, ActorKilled
from zraft.errors import NodeMustStop, StorageError
from zraft.messages import ActorDied, ActorRestarted

Envelope = tuple[str, int, int, Any]
"""Sender, its incarnation, the receiver's incarnation as the sender knew it, message."""

MAX_BATCH = 256
"""How many messages, or frames, an actor handles before it sends the messages that follow from them."""

MAX_BACKLOG = 4096
"""A sender has no credit while this many of its messages wait in one mailbox."""

FATAL_ERRORS: tuple[type[Exception], ...] = (NodeMustStop, StorageError, OSError)
"""Errors that another incarnation would meet again, so the node stops."""


class Incarnation:
    """One incarnation of an actor, with what it knows of the incarnations of the others.

    The base of every `Context`. `neighbours`: name -> the incarnation that this actor takes for the present one.
    `push`: queues an envelope for the actor of that name.
    """

    def __init__(
        self, name: str, incarnation: int, neighbours: dict[str, int], push: Callable[[str, Envelope], None]
    ) -> None:
        self.name = name
        self.incarnation = incarnation
        self.neighbours = neighbours
        self.push = push
        self.dropped = 0  # messages from, or to, older incarnations
        self.kill_points_left: int | None = None  # kill points left until it is killed; None: no kill was requested

    def kill_point(self) -> None:
        if self.kill_points_left is not None:
            if self.kill_points_left <= 0:
                raise ActorKilled
            self.kill_points_left -= 1

    def kill(self, kill_points: int) -> None:
        self.kill_points_left = kill_points

    def send(self, to: str, message: Any) -> None:
        """Queue a message for the incarnation of `to` that this actor knows. This is a kill point."""
        if self.kill_points_left is not None:
            self.kill_point()
        self.push(to, (self.name, self.incarnation, self.neighbours.get(to, 0), message))

    def deliver(self, actor: Actor, envelope: Envelope) -> None:
        """Give a message to `actor`, unless it is from, or to, an older incarnation."""
        sender, incarnation, to_incarnation, message = envelope
        if self.kill_points_left is not None:
            self.kill_point()
        known = self.neighbours.get(sender, 0)
        if to_incarnation != self.incarnation or incarnation < known:
            self.dropped += 1
            return
        kind = type(message)
        if kind is ActorRestarted:
            self._learn_incarnation(actor, message.actor, message.incarnation)
            return
        if incarnation > known:
            self._learn_incarnation(actor, sender, incarnation)
        actor.handlers[kind](sender, message)  # what `Actor.receive` does, without the call

    def _learn_incarnation(self, actor: Actor, name: str, incarnation: int) -> None:
        """Note another actor's new incarnation. The first to tell of it may be the supervisor, or that actor itself."""
        known = self.neighbours.get(name, 0)
        if incarnation > known:
            self.neighbours[name] = incarnation
            if known:
                actor.on_neighbour_restarted(name)

    def died(self, error: BaseException, fatal_errors: tuple[type[Exception], ...] = FATAL_ERRORS) -> ActorDied:
        killed, fatal = isinstance(error, ActorKilled), isinstance(error, fatal_errors)
        reason = "killed on request" if killed else str(error) if fatal else f"{type(error).__name__}: {error}"
        return ActorDied(self.name, self.incarnation, reason, killed, fatal)
