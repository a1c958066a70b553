"""Decides when each command enters the log, so that connections share the write path fairly by cost.

Commands pass straight through until the `Window` is full. Then they wait in a self-clocked fair queue: each gets a
virtual deadline, which is that of its predecessor in the same lane plus its cost, and the earliest goes next. A
connection has one lane for lease renewals and one for all other commands. Each lane keeps its order.

A lane with very little outstanding work bypasses the window, so light clients and renewals never queue here.
"""

from __future__ import annotations

from collections.abc import Callable, Iterator
from heapq import heappop, heappush

from zraft.actors.frontend.costs import estimate
from zraft.actors.frontend.window import Window

# The outstanding cost up to which a lane bypasses the window: ten small writes, or a hundred renewals.
LIGHT_COST = 360
LIGHT_RENEWAL_COST = 4_000
MAX_FIRST_COST = 2_000
"""The most that an idle lane's command is charged in the queue. Many ranges are small, so one scan must not wait until
every other connection has had the share of a large one."""


class _Lane:
    __slots__ = ("cost", "deadline", "key", "queued")

    def __init__(self, key: tuple[bytes, bool]) -> None:
        self.key = key  # (connection, whether it is for renewals)
        self.cost = 0  # queued and in flight
        self.queued = 0
        self.deadline = 0


class WriteScheduler:
    """The commands that are queued or in flight, by token. `on_compaction` gets (connection, revision)."""

    def __init__(self, on_compaction: Callable[[bytes, int], None] | None = None) -> None:
        self._on_compaction = on_compaction
        self.window = Window()
        self.queued: dict[int, tuple[_Lane, int, int, bytes]] = {}  # (lane, cost, request kind, body)
        # (lane, cost, the part of it that occupies the window, `_in_flight` after it was sent, when it was sent)
        self._sent: dict[int, tuple[_Lane, int, int, int, int]] = {}
        self._in_flight = 0
        self._lanes: dict[tuple[bytes, bool], _Lane] = {}
        self._deadlines: list[tuple[int, int]] = []  # a heap of (deadline, token); may hold removed commands
        self._virtual_time = 0
        self._last_sample: tuple[int, ...] = ()

    @property
    def released(self) -> int:
        """The number of commands that have left the queue or bypassed it, and have no response yet."""
        return len(self._sent)

    def add(self, connection: bytes, token: int, kind: int, body: bytes, now_ms: int) -> bool:
        """Return True if a command may be sent now. Otherwise queue it for `take_due`."""
        cost, is_renewal, compacts_to = estimate(body)
        if compacts_to is not None and self._on_compaction is not None:
            self._on_compaction(connection, compacts_to)
        key = connection, is_renewal
        lane = self._lanes.get(key)
        if lane is None:
            lane = self._lanes[key] = _Lane(key)
        charge = cost if lane.cost else min(cost, MAX_FIRST_COST)
        lane.cost += cost
        if not lane.queued and lane.cost <= (LIGHT_RENEWAL_COST if is_renewal else LIGHT_COST):
            # It takes no room in the window, or many light connections could starve the queue.
            self._sent[token] = lane, cost, 0, self._in_flight, now_ms
            return True
        if not self.queued and self._in_flight < self.window.size:
            self._occupy(token, lane, cost, now_ms)
            return True
        lane.queued += 1
        lane.deadline = max(lane.deadline, self._virtual_time) + charge
        self.queued[token] = lane, cost, kind, body
        heappush(self._deadlines, (lane.deadline, token))
        return False

    def is_light_renewal(self, connection: bytes, body: bytes) -> bool:
        """Return whether a command only renews leases, and its connection has few renewals outstanding."""
        cost, is_renewal, _ = estimate(body)
        lane = self._lanes.get((connection, True))
        return is_renewal and cost + (lane.cost if lane else 0) <= LIGHT_RENEWAL_COST

    def take_due(self, now_ms: int) -> Iterator[tuple[int, int, bytes]]:
        """Dequeue (token, request kind, body) until the window is full. The last command may exceed it."""
        while self.queued and self._in_flight < self.window.size:
            self._virtual_time, token = heappop(self._deadlines)
            if token in self.queued:
                lane, cost, kind, body = self.queued.pop(token)
                lane.queued -= 1
                self._occupy(token, lane, cost, now_ms)
                yield token, kind, body

    def remove(self, token: int, applied_ms: int | None = None) -> None:
        """Forget a command, if it is known. Pass the time if it was applied; a rejection says nothing about latency."""
        if token in self._sent:
            lane, cost, occupied, in_flight, sent_ms = self._sent.pop(token)
            self._in_flight -= occupied
            # The light commands of one batch all give the same sample.
            if applied_ms is not None and (sample := (occupied, in_flight, sent_ms, applied_ms)) != self._last_sample:
                self._last_sample = sample
                self.window.on_applied(*sample)
        elif token in self.queued:
            lane, cost, _, _ = self.queued.pop(token)
            lane.queued -= 1
            if not self.queued:
                self._deadlines.clear()
        else:
            return
        lane.cost -= cost
        if not lane.cost:
            del self._lanes[lane.key]

    def remove_sent_before(self, time_ms: int) -> None:
        """Free the window of overdue commands, so that a lost response cannot block the queue forever."""
        for token in [token for token, sent in self._sent.items() if sent[-1] < time_ms]:
            self.remove(token)

    def _occupy(self, token: int, lane: _Lane, cost: int, now_ms: int) -> None:
        self._in_flight += cost
        self._sent[token] = lane, cost, cost, self._in_flight, now_ms
