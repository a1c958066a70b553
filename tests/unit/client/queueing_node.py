"""Runs clients in virtual time against one node that serves a fixed number of calls a second."""

import heapq
import itertools
import json
import random
from collections import deque
from math import inf
from typing import NamedTuple

from tests.unit.client.batches import singles
from tests.unit.client.scripted_cluster import CLUSTER, A, ok
from zraft.client.core.core import ClientCore
from zraft.protocol.codec import Op, decode_command
from zraft.protocol.kinds import RequestKind
from zraft.protocol.wire.clients import (
    WHAT_IS_PENDING,
    TermReport,
    pack_ids,
    pack_responses,
    pack_term_report,
    unpack_requests,
)


class Ended(NamedTuple):
    began: float
    at: float
    error: Exception | None


class QueueingNode:
    """Like a real node, it serves the clients in turn, executes a call whose caller has given up, and prefers renewals.

    Attributes:
        commit_seconds: How long a response takes after its turn, as for a slow disk. Such waits overlap.
        executed: The operation and arguments of each command, in order.
    """

    def __init__(self, capacity, clients=1, round_trip=0.001, commit_seconds=0.0):
        self.now, self.capacity, self.round_trip, self.commit_seconds = 100.0, capacity, round_trip, commit_seconds
        self.ended, self.executed = [], []
        self.cores = [ClientCore([A], random.Random(1)) for _ in range(clients)]
        self.loses_responses = False
        self._held = {core: set() for core in self.cores}
        self._wakeups = dict.fromkeys(self.cores, inf)
        self._lanes, self._events, self._order, self._rng = {}, [], itertools.count(), random.Random(2)
        self._hangs_until = 0.0

    def submit(self, request, timeout=5.0, core=None, then=lambda error: None):
        core, began = core or self._rng.choice(self.cores), self.now

        def on_done(_, error):
            self.ended.append(Ended(began, self.now, error))
            then(error)

        call = core.submit(request, began + timeout, on_done)
        self.at(self.now, self._turn, core)
        return call

    def offer(self, request, load, seconds, **options):
        """Start calls at `load` times the capacity. Return the successes meanwhile, as a share of the capacity."""
        first = len(self.ended)
        for _ in range(round(load * self.capacity * seconds)):
            request(**options) if callable(request) else self.submit(request, **options)
            self.run(1 / (load * self.capacity))
        return sum(each.error is None for each in self.ended[first:]) / (self.capacity * seconds)

    def hang(self, seconds):
        """Execute nothing for this long, but respond to pings."""
        self._hangs_until = self.now + seconds

    def run(self, seconds):
        end = self.now + seconds
        while self._events and self._events[0][0] <= end:
            self.now, _, action, arguments = heapq.heappop(self._events)
            action(*arguments)
        self.now = end

    def at(self, time, action, *arguments):
        heapq.heappush(self._events, (time, next(self._order), action, arguments))

    def _turn(self, core):
        core.tick(self.now)
        for outgoing in core.frames_to_send(self.now):
            self.at(self.now + self.round_trip / 2, self._on_frame, core, outgoing.frame)
        wakeup = max(core.next_wakeup(self.now) or self.now + 1, self.now + 0.001)
        if wakeup < self._wakeups[core]:
            self._wakeups[core] = wakeup
            self.at(wakeup, self._wake, core)

    def _wake(self, core):
        if self._wakeups[core] == self.now:
            self._wakeups[core] = inf
            self._turn(core)

    def _deliver(self, core, frame):
        core.on_frame(A, frame, self.now)
        self._turn(core)

    def _respond(self, core, wire_id, body):
        self._held[core].discard(wire_id)
        self.at(self.now + self.round_trip / 2, self._deliver, core, pack_responses(1, [(wire_id, 0, body)]))

    def _on_frame(self, core, frame):
        for wire_id, kind, body in singles(unpack_requests(frame)):
            command = decode_command(body)[3:] if RequestKind(kind).is_write else None
            if kind == RequestKind.TERM:
                self._respond(core, wire_id, pack_term_report(TermReport(CLUSTER, 1, 1)))
            elif kind == RequestKind.ENDPOINTS:
                self._respond(core, wire_id, json.dumps([A]).encode())
            elif kind == RequestKind.PING:
                self._respond(core, wire_id, pack_ids(list(self._held[core])) if body == WHAT_IS_PENDING else body)
            elif command and command[0] in (Op.OPEN_SESSION, Op.RENEW):
                self._respond(core, wire_id, ok(1000) if command[0] == Op.OPEN_SESSION else ok([1000], 1))
            elif kind != RequestKind.CLUSTER:
                self._held[core].add(wire_id)
                if not self._lanes:
                    self.at(self.now + 1 / self.capacity, self._execute)
                self._lanes.setdefault(core, deque()).append((wire_id, command))

    def _execute(self):
        if self.now < self._hangs_until:
            return self.at(self._hangs_until, self._execute)
        core = next(iter(self._lanes))
        lane = self._lanes.pop(core)
        wire_id, command = lane.popleft()
        if lane:
            self._lanes[core] = lane
        self.executed += [command] if command else []
        if self.loses_responses:
            self._held[core].discard(wire_id)
        else:
            self.at(self.now + self.commit_seconds, self._respond, core, wire_id, ok(1) if command else ok(None, 1))
        if self._lanes:
            self.at(self.now + 1 / self.capacity, self._execute)
