"""The clock of a node. Consensus gets the time only from here, so the simulator can control it."""

from __future__ import annotations

from zraft.bus.actor import Actor, Context
from zraft.messages import Arm, Tick


class ElectionTimer(Actor):
    """Sends periodic Ticks to consensus. Raft time does not advance while this actor is down."""

    name = "election_timer"

    def __init__(self, context: Context) -> None:
        super().__init__(context)
        self.interval_ms = 0
        self.handlers[Arm] = self.on_arm

    def on_arm(self, sender: str, message: Arm) -> None:
        """Start sending Ticks, or change their interval."""
        self.interval_ms = message.interval_ms
        self.wakeup_ms = self.context.now_ms()

    def on_wakeup(self, now_ms: int) -> None:
        """Send one Tick, even if several were due."""
        self.wakeup_ms = now_ms + self.interval_ms
        if self.context.has_credit("consensus"):
            self.context.send("consensus", Tick(now_ms))

    def on_neighbour_restarted(self, name: str) -> None:
        """Stop the clock when consensus restarts. It sends Arm when it is ready."""
        if name == "consensus":
            self.wakeup_ms = None
