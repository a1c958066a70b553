"""Writes apply at most once and report true outcomes, under random faults against the real state machine.

The nodes share one log, to which the current leader appends. Frames are delayed, reordered or lost. Leaders change,
frontends restart, connections fail, sessions expire, and an empty cluster may replace the current one.
"""

import random

import pytest

from tests.sampling import sampled
from tests.unit.client.scripted_cluster import CLUSTER, NOT_LEADER, UNKNOWN, A, B, C, Script
from zraft.client import requests
from zraft.errors import OutcomeUnknown, Unavailable
from zraft.protocol.codec import Op, decode_command, encode_command
from zraft.protocol.kinds import RequestKind
from zraft.protocol.wire.clients import ResponseStatus, cluster_text
from zraft.statemachine.machine import StateMachine

pytestmark = pytest.mark.slow

ENDPOINTS = (A, B, C)


class Cluster:
    """Three simulated nodes with random faults."""

    def __init__(self, seed, faults):
        self.random = random.Random(seed)
        self.faults = faults
        self.script = Script()
        self.machine = StateMachine()
        self.cluster_id = CLUSTER
        self.leader = A
        self.network = []  # requests ("to") and responses ("from") in transit
        self.applied = {}

    def step(self):
        pick = self.random
        self.network += [("to", attempt, 0, b"") for attempt in self.script.sent(after=pick.choice((0.0, 0.001, 0.01)))]
        pick.shuffle(self.network)
        for _ in range(pick.randrange(len(self.network) + 1)):
            self._deliver(*self.network.pop())
        for endpoint in ENDPOINTS:
            if endpoint not in self.script.down and pick.random() < 0.9:
                self.script.sign_of_life(endpoint)
        if pick.random() < self.faults:
            self._fault()

    def heal(self):
        self.faults = 0.0
        self.script.down = set()
        self.leader = self.random.choice(ENDPOINTS)

    def _deliver(self, direction, attempt, status, body):
        if direction == "from":
            if attempt.endpoint not in self.script.down:
                self.script.response(attempt, status, body)
            return
        lossy = self.random.random() < self.faults
        if attempt.cluster != self.cluster_id:
            answer = (ResponseStatus.OTHER_CLUSTER, cluster_text(self.cluster_id).encode())
        elif attempt.endpoint != self.leader:
            answer = (NOT_LEADER, (self.leader or "").encode())
        elif lossy and self.random.random() < 0.5:
            return  # lost on the way
        elif attempt.kind == RequestKind.READ:
            answer = (ResponseStatus.OK, self.machine.query(attempt.body))
        else:
            answer = (ResponseStatus.OK, self._apply(attempt.body))
        if lossy and attempt.endpoint == self.leader:
            answer = (UNKNOWN, b"")
        self.network.append(("from", attempt, *answer))

    def _apply(self, command):
        before = self.machine.revision
        result = self.machine.apply(self.machine.last_applied + 1, int(self.script.now * 1000), command)
        if self.machine.revision > before:
            value = decode_command(command)[4][1]
            self.applied[value] = self.applied.get(value, 0) + 1
        return result

    def _fault(self):
        pick = self.random
        kind = pick.randrange(6)
        if kind == 0:
            self.leader = pick.choice((*ENDPOINTS, None))
        elif kind == 1:
            self.script.frontend_id[pick.choice(ENDPOINTS)] += 10
        elif kind == 2:
            self.script.down = {endpoint for endpoint in ENDPOINTS if pick.random() < 0.4}
        elif kind == 3:
            self.network = [message for message in self.network if pick.random() < 0.5]
        elif kind == 4:
            self._end_sessions()
        elif pick.random() < 0.3:
            self._replace_cluster()

    def _replace_cluster(self):
        self.machine = StateMachine()
        self.cluster_id += 1
        for endpoint in ENDPOINTS:
            self.script.cluster_at[endpoint] = self.cluster_id
            self.script.frontend_id[endpoint] += 10

    def _end_sessions(self):
        for session in range(1, self.machine.last_applied + 1):
            self._apply(encode_command(session, 2**40, 0, Op.CLOSE_SESSION))


@pytest.mark.sample(10)
@pytest.mark.parametrize("seed", sampled(range(40), every=3))
def test_each_write_applies_at_most_once_and_reports_its_true_outcome(seed):
    cluster = Cluster(seed, faults=(0.02, 0.1, 0.3)[seed % 3])
    script = cluster.script
    outcomes = {}
    for number in range(60):
        value = b"%d" % number
        timeout = cluster.random.choice((0.05, 0.5, 5.0))
        outcomes[value] = script.submit(requests.set_key(b"k%d" % (number % 5), value), timeout)
        if number % 10 == 0:
            script.get(timeout)
        for _ in range(cluster.random.randrange(6)):
            cluster.step()
    cluster.heal()
    read = script.get(timeout=10.0)
    while read.times == 0:  # makes the client identify the current cluster
        cluster.step()
    last = script.set(b"last", timeout=10.0)
    for _ in range(3000):
        cluster.step()
        if last.times and not cluster.network and all(outcome.times for outcome in outcomes.values()):
            break
    assert last.error is None and last.times == 1
    for value, outcome in outcomes.items():
        count = cluster.applied.get(value, 0)
        assert outcome.times == 1
        assert count <= 1
        if outcome.error is None:
            assert count == 1
        elif isinstance(outcome.error, Unavailable):
            assert count == 0
        else:
            assert isinstance(outcome.error, OutcomeUnknown)


def test_the_schedules_reach_all_three_outcomes():
    seen = {}
    for seed in range(12):
        cluster = Cluster(seed, faults=0.2)
        outcomes = []
        for number in range(60):
            outcomes.append(cluster.script.submit(requests.set_key(b"k", b"%d" % number), 0.3))
            for _ in range(4):
                cluster.step()
        for outcome in outcomes:
            name = type(outcome.error).__name__ if outcome.error else "done"
            seen[name] = seen.get(name, 0) + 1
    assert min(seen[name] for name in ("done", "Unavailable", "OutcomeUnknown")) > 10
