"""How simulated operators choose nodes and handle responses."""

from collections import Counter
from types import SimpleNamespace

import pytest

from zraft.protocol.kinds import RequestKind
from zraft.protocol.wire.clients import ResponseStatus, pack_responses, unpack_requests
from zraft.sim.scheduler import Scheduler
from zraft.sim.transcript import Trace
from zraft.sim.violation import Violation
from zraft.sim.workloads.operators import GIVE_UP_US, MAX_ATTEMPTS, MemberChange, SimOperator, as_json

BODY = as_json(op="remove", id="n2")


class World:
    """Scripted nodes. `attempts` lists each (node, request ID), and `outcomes` whether each change succeeded."""

    def __init__(self):
        self.scheduler = Scheduler()
        self.attempts = []
        self.reachable = True
        names = ["n1", "n2", "n3"]
        self.shared = SimpleNamespace(
            seed=1,
            scheduler=self.scheduler,
            counts=Counter(),
            trace=Trace(recording=True),
            names=names,
            node_at={f"tcp://{name}": name for name in names},
        )
        network = SimpleNamespace(machines=dict.fromkeys(names), send_client=self.send_client)
        self.operator = SimOperator(self.shared, network, "a1")

    def send_client(self, sender, receiver, frame, is_response):
        [(request, kind, body)] = unpack_requests(frame)
        assert (sender, kind, body, is_response) == ("a1", RequestKind.MEMBERS, BODY, False)
        if self.reachable:
            self.attempts.append((receiver, request))
        return self.reachable

    def ask(self, must_fail=False):
        self.operator.ask(MemberChange(BODY, "remove n2", must_fail), "n1")

    @property
    def outcomes(self):
        return ["-> done" in line for line in self.shared.trace.lines]

    def answer(self, status, body=b""):
        node, request = self.attempts[-1]
        self.operator.take(node, pack_responses(7, [(request, int(status), body)]))

    def advance(self, us):
        self.scheduler.run_until(self.scheduler.now_us + us)


def test_accepted_change_leaves_the_operator_idle():
    world = World()
    world.ask()
    assert not world.operator.is_idle
    world.answer(ResponseStatus.OK, b'{"index": 3}')
    assert world.outcomes == [True] and world.operator.is_idle


def test_accepting_an_invalid_change_is_a_violation():
    world = World()
    world.ask(must_fail=True)
    with pytest.raises(Violation, match="an invalid change is rejected"):
        world.answer(ResponseStatus.OK, b'{"index": 3}')


def test_rejection_is_counted_and_not_retried():
    world = World()
    world.ask(must_fail=True)
    world.answer(ResponseStatus.REFUSED, b"no")
    assert world.outcomes == [False] and world.shared.counts["changes-refused"] == 1 and world.operator.is_idle


def test_leader_hint_is_followed_only_sometimes():
    followed = []
    for _ in range(30):
        world = World()
        world.operator._rng.seed(len(followed))
        world.ask()
        world.answer(ResponseStatus.NOT_LEADER, b"tcp://n3")
        world.advance(1)
        followed.append([node for node, _ in world.attempts[1:]])
    assert ["n3"] in followed and [] in followed


def test_operator_gives_up_after_max_attempts():
    world = World()
    world.reachable = False
    world.ask()
    world.advance(10 * GIVE_UP_US[1])
    assert world.outcomes == [False]
    world = World()
    world.ask()
    for _ in range(MAX_ATTEMPTS):
        world.answer(ResponseStatus.BUSY)
        world.advance(300_000)
    assert len(world.attempts) <= MAX_ATTEMPTS and world.outcomes == [False]


@pytest.mark.parametrize("answered", [True, False])
def test_unknown_outcome_keeps_the_operator_busy_for_a_while(answered):
    world = World()
    world.ask()
    if answered:
        world.answer(ResponseStatus.UNKNOWN)
    else:
        world.advance(GIVE_UP_US[1])
    assert world.outcomes == [False] and not world.operator.is_idle
    world.advance(GIVE_UP_US[1] + 1)
    assert world.operator.is_idle
