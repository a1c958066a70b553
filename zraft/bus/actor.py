"""What an actor is, and what it is given. No I/O here: the same actors run in `bus.thread` and in the simulator."""

from __future__ import annotations

from collections.abc import Callable, Mapping
from random import Random
from typing import Any, ClassVar, NamedTuple, Protocol

from zraft.messages import StatusReply, StatusRequest


class ActorKilled(BaseException):
    """Ends an actor that was asked to die, at its next kill point: before it takes or sends a message, or does I/O.

    It is a BaseException, so that no handler's ``except Exception`` survives it.
    """


class Context(Protocol):
    """What one incarnation of an actor may use: its name, its ports, a way to send messages, the time.

    `neighbours`: the name of every other actor -> the incarnation that this actor takes for the present one.
    """

    name: str
    incarnation: int
    neighbours: dict[str, int]
    rng: Random
    ports: Mapping[str, Any]

    def send(self, to: str, message: Any) -> None:
        """Queue a message for another actor. Never blocks. This is a kill point."""

    def kill_point(self) -> None:
        """A kill point: raises ActorKilled if a requested kill is due. Actors that do I/O call this around it."""

    def has_credit(self, to: str) -> bool:
        """Return whether the mailbox of `to` has room. `send` works regardless, so check this before taking on work."""

    def report_progress(self) -> None:
        """Call this between the steps of long work, so that the actor does not count as stalled. It is cheap."""

    def now_ms(self) -> int:
        """Return the monotonic time in milliseconds. Consensus uses the time of Ticks instead (see election_timer)."""


class Actor:
    """The base of all actors: calls the method in `handlers` that belongs to the type of a message.

    An incarnation is made by its factory with a Context. `on_start` is called first, then any number of batches:
    messages (`receive`) and frames from outside the node (`receive_frames`). Each batch ends with `end_batch`, in which
    the actor sends one message per destination for everything in the batch. An exception ends the incarnation, and the
    supervisor starts the next one.
    """

    name: ClassVar[str]

    def __init__(self, context: Context) -> None:
        self.context = context
        self.wakeup_ms: int | None = None  # monotonic; on_wakeup is called then, or a little later
        self.handlers: dict[type, Callable[[str, Any], None]] = {StatusRequest: self._on_status_request}

    def on_start(self) -> None:
        """Called once, before the first message. The other actors can be sent messages from here on."""

    def receive(self, sender: str, message: Any) -> None:
        """Handle a message from the present incarnation of another actor."""
        self.handlers[type(message)](sender, message)

    def receive_frames(self, port: str, frames: list[Any]) -> None:
        """Handle the frames that were received by one of this actor's ports."""
        raise NotImplementedError(f"{self.name} has no port {port}")

    def end_batch(self) -> None:
        """Called when everything that was waiting has been handled: send the messages that follow from it."""

    def on_wakeup(self, now_ms: int) -> None:
        """Called when `wakeup_ms` has come. It was reset to None before, so set it again to be called again."""

    def on_neighbour_restarted(self, name: str) -> None:
        """Called when another actor was restarted: messages to it that were not answered are lost."""

    def on_stop(self) -> None:
        """Called when the node stops: release files and connections."""

    def status(self) -> Mapping[str, object]:
        """Return this actor's part of the node's status."""
        return {}

    def _on_status_request(self, sender: str, request: StatusRequest) -> None:
        self.context.send(sender, StatusReply(request.token, dict(self.status())))


def earliest(*times_ms: int | None) -> int | None:
    """Return the first of these times; None stands for no time. For `wakeup_ms` of actors with several jobs."""
    first_ms = None
    for time_ms in times_ms:
        if time_ms is not None and (first_ms is None or time_ms < first_ms):
            first_ms = time_ms
    return first_ms


class ActorSpec(NamedTuple):
    """How an actor is made, and what it is given.

    `factory`: makes an incarnation of the actor from its `Context`. `ports`: name -> a socket that leads out of the
    node; it outlives the incarnations.
    """

    name: str
    factory: Callable[[Any], Actor]
    ports: Mapping[str, Any] = {}
