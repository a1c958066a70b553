"""Runs clients in virtual time against a leader that serves a fixed number of calls a second."""

import heapq
import itertools
import json
import random
from collections import defaultdict, deque
from math import inf
from typing import NamedTuple

from tests.unit.client.batches import singles
from tests.unit.client.scripted_cluster import CLUSTER, NOT_LEADER, UNKNOWN, A, B, ok
from zraft.client.core.calls.outbox import HEADING_ID
from zraft.client.core.core import ClientCore
from zraft.protocol.codec import Op, Query, decode_command, decode_query
from zraft.protocol.kinds import RequestKind
from zraft.protocol.wire.clients import (
    CROWD_OF_READS,
    WHAT_IS_PENDING,
    TermReport,
    pack_ids,
    pack_responses,
    pack_term_report,
    unpack_requests,
)

BYTES_PER_CALL = 25_000
"""A write costs one more call for each time that it has this size."""
SCANNED, CALLS_PER_SCAN = b"rows/", 5
"""A range that starts with this prefix is a long read, and costs this many calls."""


class Ended(NamedTuple):
    began: float
    at: float
    error: Exception | None


class Work(NamedTuple):
    endpoint: str
    wire_id: int
    command: tuple | None
    result: bytes
    cost: float
    ends_batch: bool = True


class QueueingNode:
    """Like a real node, it serves the clients in turn, and executes a call whose caller has given up.

    It prefers renewals to other calls, and those to long reads.

    Attributes:
        commit_seconds: How long a response takes after its call has run, as for a distant quorum. Such waits overlap.
        sync_seconds: A response also waits for the sync in progress, and then for its own, as with group commit.
        has_batches: Whether the calls of one frame get their responses together, as real writes do.
        jitter: The cost of each call varies by up to this fraction.
        is_crowded: Whether each response advises its client to spread its reads.
        executed: The operation and arguments of each command, in order.
        leader: Its endpoint, or "" during an outage. The other `endpoints` redirect, but serve READ_ANY.
    """

    def __init__(self, capacity, clients=1, round_trip=0.001, commit_seconds=0.0, sync_seconds=0.0, endpoints=(A,)):
        self.now, self.capacity, self.round_trip = 100.0, capacity, round_trip
        self.commit_seconds, self.sync_seconds, self.jitter = commit_seconds, sync_seconds, 0.0
        self.ended, self.executed = [], []
        self.endpoints, self.leader = list(endpoints), A
        self.cores = [ClientCore(self.endpoints, random.Random(1 + each)) for each in range(clients)]
        self.loses_responses = self.is_crowded = self.has_batches = False
        self._held = {core: {} for core in self.cores}  # the endpoint of each request, by its id
        self._batches = defaultdict(list)
        self._wakeups = dict.fromkeys(self.cores, inf)
        self._lanes, self._long_lanes, self._frozen = defaultdict(dict), defaultdict(dict), set()
        self._events, self._order, self._rng = [], itertools.count(), random.Random(2)
        self._hangs_until, self._is_executing = 0.0, defaultdict(bool)

    def submit(self, request, timeout=5.0, core=None, then=lambda error: None):
        core, began = core or self._rng.choice(self.cores), self.now

        def on_done(_, error):
            self.ended.append(Ended(began, self.now, error))
            then(error)

        call = core.submit(request, began + timeout, on_done)
        self._wake_at(core, self.now)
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

    def fail_over(self, seconds):
        """Freeze the leader A for good, and elect B after this long."""
        self._frozen.add(A)
        self._depose(B, seconds)

    def lose_quorum(self, seconds):
        """Reject the pending calls as unknown, and have no leader for this long."""
        self._depose(self.leader, seconds)

    def _depose(self, successor, seconds):
        for core, held in self._held.items():
            for wire_id, endpoint in list(held.items()):
                if endpoint not in self._frozen:
                    self._respond(core, endpoint, wire_id, b"", UNKNOWN if endpoint == self.leader else NOT_LEADER)
        self.leader = ""
        for queue in (self._lanes, self._long_lanes, *self._held.values()):
            queue.clear()
        self.at(self.now + seconds, setattr, self, "leader", successor)

    def run(self, seconds):
        end = self.now + seconds
        while self._events and self._events[0][0] <= end:
            self.now, _, action, arguments = heapq.heappop(self._events)
            action(*arguments)
        self.now = end

    def at(self, time, action, *arguments):
        heapq.heappush(self._events, (time, next(self._order), action, arguments))

    def _run_once(self, core):
        core.tick(self.now)
        for outgoing in core.frames_to_send(self.now):
            self.at(self.now + self.round_trip / 2, self._on_frame, core, outgoing.endpoint, outgoing.frame)
        self._wake_at(core, max(core.next_wakeup(self.now) or self.now + 1, self.now + 0.001))

    def _wake_at(self, core, time):
        if time < self._wakeups[core]:
            self._wakeups[core] = time
            self.at(time, self._wake, core)

    def _wake(self, core):
        if self._wakeups[core] == self.now:
            self._wakeups[core] = inf
            self._run_once(core)

    def _deliver(self, core, endpoint, frame):
        core.on_frame(endpoint, frame, self.now)
        self._wake_at(core, self.now)

    def _respond(self, core, endpoint, wire_id, body, status=0):
        self._held[core].pop(wire_id, None)
        advice = [(HEADING_ID, 0, bytes([CROWD_OF_READS]))] * self.is_crowded
        frame = pack_responses(1 + self.endpoints.index(endpoint), [(wire_id, status, body), *advice])
        self.at(self.now + self.round_trip / 2, self._deliver, core, endpoint, frame)

    def _on_frame(self, core, endpoint, frame):
        if endpoint in self._frozen:
            return
        requests = list(singles(unpack_requests(frame)))
        for wire_id, kind, body in requests:
            command = decode_command(body)[3:] if RequestKind(kind).is_write else None
            if kind == RequestKind.TERM:
                self._respond(core, endpoint, wire_id, pack_term_report(TermReport(CLUSTER, 1, 1)))
            elif kind == RequestKind.ENDPOINTS:
                self._respond(core, endpoint, wire_id, json.dumps(self.endpoints).encode())
            elif kind == RequestKind.PING and body == WHAT_IS_PENDING:
                held = [each for each, holder in self._held[core].items() if holder == endpoint]
                self._respond(core, endpoint, wire_id, pack_ids(held))
            elif kind == RequestKind.PING:
                self._respond(core, endpoint, wire_id, body if endpoint == self.leader else b"")
            elif kind in (RequestKind.CLUSTER, RequestKind.FORWARD):
                continue
            elif endpoint != self.leader and not (self.leader and kind == RequestKind.READ_ANY):
                self._respond(core, endpoint, wire_id, self.leader.encode(), NOT_LEADER)
            elif command and command[0] in (Op.OPEN_SESSION, Op.RENEW):
                self._respond(core, endpoint, wire_id, ok(1000) if command[0] == Op.OPEN_SESSION else ok([1000], 1))
            else:
                ends_batch = not self.has_batches or wire_id == requests[-1][0]
                self._enqueue(core, endpoint, wire_id, command, body, ends_batch)

    def _enqueue(self, core, endpoint, wire_id, command, body, ends_batch):
        lanes, result, cost = self._lanes, ok(1) if command else ok(None, 1), 1 + len(body) // BYTES_PER_CALL
        if not command and (query := decode_query(body))[0] == Query.READ:
            result = ok([], 0, False, 1)
            if query[1][2].start.startswith(SCANNED):
                lanes, cost = self._long_lanes, CALLS_PER_SCAN
        cost *= 1 + self.jitter * self._rng.uniform(-1, 1)
        lanes[endpoint].setdefault(core, deque()).append(Work(endpoint, wire_id, command, result, cost, ends_batch))
        self._held[core][wire_id] = endpoint
        if not self._is_executing[endpoint]:
            self._execute_next(endpoint)

    def _execute_next(self, endpoint):
        lanes = self._lanes[endpoint] or self._long_lanes[endpoint]
        self._is_executing[endpoint] = bool(lanes)
        if lanes:
            core = next(iter(lanes))
            lane = lanes.pop(core)
            work = lane.popleft()
            if lanes is self._long_lanes[endpoint] and work.cost > 1.5:  # long reads run in slices
                lane.appendleft(work._replace(cost=work.cost - 1))
                self.at(self.now + 1 / self.capacity, self._execute_next, endpoint)
            else:
                self.at(self.now + work.cost / self.capacity, self._finish, core, work)
            if lane:
                lanes[core] = lane

    def _finish(self, core, work):
        if self.now < self._hangs_until:
            return self.at(self._hangs_until, self._finish, core, work)
        self.executed += [work.command] if work.command else []
        if self.loses_responses:
            self._held[core].pop(work.wire_id, None)
        else:
            sync_seconds = self.sync_seconds and 2 * self.sync_seconds - self.now % self.sync_seconds
            batch = self._batches[core]
            batch.append(work)
            while work.ends_batch and batch:
                self.at(self.now + self.commit_seconds + sync_seconds, self._commit, core, batch.pop(0))
        self._execute_next(work.endpoint)

    def _commit(self, core, work):
        if work.wire_id in self._held[core]:  # otherwise the leader has been deposed
            self._respond(core, work.endpoint, work.wire_id, work.result)
