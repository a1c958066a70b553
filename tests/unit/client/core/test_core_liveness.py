"""After random faults in virtual time, every call completes soon once the cluster has stabilized.

A stable cluster has a leader and a working quorum that redirects to it. Other nodes may still misbehave: they can send
stale redirects, stay busy or silent, or be unreachable.
"""

import heapq
import json
import random
from typing import NamedTuple

import pytest

from tests.sampling import sampled
from tests.unit.client.scripted_cluster import Outcome
from zraft.client import requests
from zraft.client.core.core import ClientCore
from zraft.client.core.reads import term_check
from zraft.protocol.kinds import RequestKind
from zraft.protocol.wire.clients import (
    ResponseStatus,
    TermCondition,
    TermReport,
    pack_condition,
    pack_responses,
    pack_term_report,
    unpack_requests,
)
from zraft.statemachine.machine import StateMachine

POOL = [f"tcp://127.0.0.1:{port}" for port in range(7101, 7110)]
MAX_SECONDS = 10.0

NOT_LEADER, BUSY, UNKNOWN = ResponseStatus.NOT_LEADER, ResponseStatus.BUSY, ResponseStatus.UNKNOWN
MUTE = None  # the node ignores all requests that need a leader
REJECTIONS = (NOT_LEADER, NOT_LEADER, NOT_LEADER, BUSY, UNKNOWN, MUTE)

Items = tuple[tuple[int, int, bytes], ...]


class Frame(NamedTuple):
    """A frame in transit. It is lost if its connection is replaced before it arrives."""

    at: float
    order: int
    endpoint: str
    connection: int
    frontend_id: int | None
    items: Items


class Node:
    """A simulated node. Unless it is the leader, it returns `rejection` for requests that need one."""

    def __init__(self):
        self.is_up = True
        self.is_paused = False
        self.is_far = False
        self.frontend_id = 1
        self.connection = 1
        self.rejection = NOT_LEADER
        self.hint = ""
        self.members = []


class Simulation:
    """One client and a pool of simulated nodes."""

    def __init__(self, seed):
        self.random = random.Random(seed)
        self.now = 100.0
        self.nodes = {endpoint: Node() for endpoint in POOL}
        self.machine = StateMachine()
        self.network = []
        self.frames = 0
        self.in_term = 0
        self.loss = 0.0
        self.members = POOL[:3]
        self.leader = POOL[0]
        given = self.random.sample(POOL[:5], self.random.randint(1, 3))
        self.core = ClientCore(given, random.Random(seed))
        self.mute = Node()
        self.perturb()

    # ---- what happens --------------------------------------------------------------------------------------------

    def perturb(self):
        """Inject or heal a random fault."""
        pick = self.random
        node = self.nodes[pick.choice(POOL)]
        kind = pick.randrange(8)
        if kind == 0:
            node.is_up = not node.is_up
            node.connection += 1
        elif kind == 1:
            node.is_paused = not node.is_paused
        elif kind == 2:
            node.frontend_id += 1  # restarted
            node.connection += pick.randrange(2)
        elif kind == 3:
            node.connection += 1
        elif kind == 4:
            self.members = pick.sample(POOL, pick.choice((1, 3, 3, 5)))
        elif kind == 5:
            self.loss = pick.choice((0.0, 0.1, 0.5))
        elif kind == 6:
            node.rejection = pick.choice(REJECTIONS)
            if node.rejection is MUTE and node is not self.mute:  # at most one, as each adds a long wait
                self.mute.rejection, self.mute = NOT_LEADER, node
            node.is_far = pick.random() < 0.2
        self.leader = pick.choice((*self.members, ""))
        for member in self.members:  # former members keep their stale membership
            if pick.random() < 0.7:
                self.nodes[member].members = list(self.members)
        node.hint = pick.choice(("", *POOL))
        if pick.random() < 0.1:
            node.members = []  # wiped

    def stabilize(self):
        """Establish a leader and a working quorum."""
        self.loss = 0.0
        working = self.members[: len(self.members) // 2 + 1]
        self.leader = self.random.choice(working)
        for member in working:
            node = self.nodes[member]
            node.is_up, node.is_paused, node.is_far = True, False, False
            node.rejection = NOT_LEADER
            node.hint = self.leader
            node.members = list(self.members)
        if not self._can_be_found():
            node = self.nodes[self.core.given_endpoints[0]]
            node.is_up, node.is_paused, node.members = True, False, list(self.members)

    def _can_be_found(self):
        """Return whether the client can discover the leader from the endpoints that it knows."""
        reached = set()
        told = set(self.core.endpoints)
        while told - reached:
            endpoint = (told - reached).pop()
            reached.add(endpoint)
            node = self.nodes[endpoint]
            if node.is_up and not node.is_paused:
                told |= {*node.members, *([node.hint] if node.hint and node.rejection == NOT_LEADER else [])}
        return self.leader in reached

    # ---- the client's host, and the network ----------------------------------------------------------------------

    def submit(self, request, timeout):
        outcome = Outcome()
        outcome.call = self.core.submit(request, self.now + timeout, outcome)
        return outcome

    def run(self, seconds, outcome=None):
        """Advance the clock by `seconds`, or until `outcome` is complete."""
        end = self.now + seconds
        while True:
            while self.network and self.network[0].at <= self.now:
                self._deliver(heapq.heappop(self.network))
            self._run_once()
            if outcome is not None and outcome.times:
                return
            instants = [frame.at for frame in self.network[:1]] + [self.now + 0.05]
            wakeup = self.core.next_wakeup(self.now)
            if wakeup is not None:
                assert wakeup > self.now
                instants.append(wakeup)
            if self.now >= end:
                return
            self.now = min(end, *instants)

    def _run_once(self):
        core = self.core
        for endpoint in core.blocked_endpoints():
            if self.nodes[endpoint].is_up:
                core.on_writable(endpoint, self.now)
        core.tick(self.now)
        for endpoint in core.dropped_endpoints():
            self.nodes[endpoint].connection += 1
        for outgoing in core.frames_to_send(self.now):
            if self.nodes[outgoing.endpoint].is_up:
                self._send(outgoing.endpoint, None, unpack_requests(outgoing.frame))
            else:
                core.on_send_failed(outgoing, self.now)

    def _send(self, endpoint, frontend_id, items):
        self.frames += 1
        node = self.nodes[endpoint]
        at = self.now + (0.15 if node.is_far else self.random.choice((0.0005, 0.005)))
        heapq.heappush(self.network, Frame(at, self.frames, endpoint, node.connection, frontend_id, items))

    def _deliver(self, frame):
        node = self.nodes[frame.endpoint]
        if not node.is_up or node.connection != frame.connection:
            return
        if frame.frontend_id is not None:
            self.core.on_frame(frame.endpoint, pack_responses(frame.frontend_id, frame.items), self.now)
        elif not node.is_paused:
            answers = [(number, *self._response_to(frame.endpoint, kind, body)) for number, kind, body in frame.items]
            kept = tuple(answer for answer in answers if answer[1] >= 0 and self.random.random() >= self.loss)
            self._send(frame.endpoint, node.frontend_id, kept)

    def _response_to(self, endpoint, kind, body):
        node = self.nodes[endpoint]
        if kind == RequestKind.PING:
            return int(ResponseStatus.OK), b""
        if kind == RequestKind.ENDPOINTS:
            return int(ResponseStatus.OK), json.dumps(node.members).encode()
        if kind == RequestKind.TERM:
            said = node.rejection is not MUTE and self.random.random() < 0.7
            return int(ResponseStatus.OK), pack_term_report(TermReport(1, 1 + POOL.index(endpoint), 1)) if said else b""
        if endpoint == self.leader:
            machine = self.machine
            if kind == RequestKind.READ_IN_TERM and self.random.random() < 0.8:
                self.in_term += 1
                condition = TermCondition(1, 1, (1 + POOL.index(self.members[-1]), 1 + POOL.index(self.members[0])))
                return int(ResponseStatus.IN_TERM), pack_condition(condition) + machine.query(body)
            if kind == RequestKind.READ_IN_TERM:
                return int(self.random.choice((ResponseStatus.OK, ResponseStatus.INVALID))), machine.query(body)
            if kind == RequestKind.READ:
                return int(ResponseStatus.OK), machine.query(body)
            return int(ResponseStatus.OK), machine.apply(machine.last_applied + 1, int(self.now * 1000), body)
        if node.rejection is MUTE:
            return -1, b""
        return int(node.rejection), node.hint.encode() if node.rejection == NOT_LEADER else b""


@pytest.mark.sample(20)
@pytest.mark.slow
@pytest.mark.parametrize("seed", sampled(range(100), range(8)))
def test_every_call_completes_soon_after_the_cluster_stabilizes(seed, monkeypatch):
    monkeypatch.setattr(term_check, "WORTHWHILE_READS", 1)
    simulation = Simulation(seed)
    for number in range(simulation.random.randrange(40)):
        simulation.perturb()
        request = requests.set_key(b"k", b"%d" % number) if number % 2 else requests.get_value(b"k")
        if simulation.random.random() < 0.8:
            simulation.submit(request, timeout=simulation.random.choice((0.1, 1.0, 30.0)))
        simulation.run(simulation.random.choice((0.001, 0.05, 0.4, 2.0)))
    simulation.stabilize()
    for request in (requests.get_value(b"k"), requests.set_key(b"k", b"last")):
        start = simulation.now
        outcome = simulation.submit(request, timeout=60.0)
        simulation.run(60.0, outcome)
        assert outcome.error is None and outcome.times == 1
        assert simulation.now - start < MAX_SECONDS
        simulation.run(0.5)


def test_the_simulation_exercises_term_checks(monkeypatch):
    monkeypatch.setattr(term_check, "WORTHWHILE_READS", 1)
    simulation = Simulation(0)
    simulation.stabilize()
    for _ in range(50):
        outcome = simulation.submit(requests.get_value(b"k"), timeout=60.0)
        simulation.run(60.0, outcome)
        assert outcome.error is None and outcome.times == 1
        simulation.run(0.5)
    assert simulation.in_term >= 5
