"""Decides where the Raft core's next tick comes from.

A leader, and a node that hears none, get their ticks from election_timer. On a follower that hears its leader, those
would wake two threads for nothing. So it stops the timer, and ticks with the batches that the leader's messages cause.
If they cease, it wakes up once, at `Raft.latest_tick_ms`, and starts the timer again. That is before the shortest
election timeout, so only a tick of election_timer begins an election.
"""

from math import inf

from zraft.bus.actor import Context
from zraft.messages import Arm, Tick
from zraft.raft import Raft


class Ticks:
    """The source of the next tick.

    Attributes:
        interval_ms: The interval that was last sent to election_timer, or None if it is stopped.
        due_ms: A batch at this time or later must call `take`.
        wakeup_ms: When to tick even without a batch. None while the timer runs.
    """

    def __init__(self, context: Context) -> None:
        self._context = context
        self.interval_ms: int | None = 0
        self.due_ms: float = inf
        self.wakeup_ms: int | None = None
        self._received: Tick | None = None

    def on_tick(self, sender: str, message: Tick) -> None:
        """Record the tick, which `end_batch` processes after all other messages."""
        self._received, self.due_ms = message, 0

    def take(self, raft: Raft, now_ms: int) -> int:
        """Return the time of the tick. One that was sent before the timer stopped must not turn the clock back."""
        tick, self._received = self._received, None
        return now_ms if tick is None else max(tick.now_ms, raft.now_ms)

    def schedule(self, raft: Raft) -> None:
        """Call this after each tick, and when the leader has changed."""
        self.wakeup_ms = raft.latest_tick_ms
        if self.wakeup_ms is None:
            interval_ms, self.due_ms = raft.tick_ms, inf
        else:
            interval_ms, self.due_ms = None, self.wakeup_ms - raft.settings.longest_tick_ms // 2
        if interval_ms != self.interval_ms:
            self.interval_ms = interval_ms
            self.arm()

    def arm(self) -> None:
        self._context.send("election_timer", Arm(self.interval_ms))
