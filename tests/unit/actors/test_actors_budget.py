"""What one request may cost a cluster of three, counted in virtual time, so that speed cannot erode unnoticed.

A client sends one request at a time, which is when nothing is shared with others. The counts include heartbeats and
ticks. If a change must exceed a budget, measure it with `benchmarks/connections.py --against`, and raise the budget.
"""

import sys
from collections import Counter
from contextlib import contextmanager
from pathlib import Path

import pytest
import zmq

import zraft
from tests.unit.actors.simulated import NEVER_MS, Scene, ScriptedClient
from zraft.bus.actor import Actor, ActorSpec
from zraft.bus.delivery import Incarnation, control_envelope
from zraft.bus.thread import Host
from zraft.client import requests, txn
from zraft.client.core.reads import term_check
from zraft.messages import Appended, StartActor, StopHost
from zraft.sim.cluster import SimCluster
from zraft.sim.disk import SimDisk
from zraft.sim.options import Options

OPTIONS = Options(
    spares=0, clients=0, faults=("kill-actor",), fault_interval_ms=NEVER_MS, delay_us=(50, 100), segment_bytes=1 << 20
)
REQUESTS = 100
SOURCE = Path(zraft.__file__).parent
COUNTED = {
    Incarnation.send.__code__: "bus messages",
    SimCluster._from_transport.__code__: "peer messages",
    SimDisk.sync.__code__: "syncs",
}
ENTRY_POINTS = ("deliver", "receive_frames", "on_wakeup", "end_batch", "run")


@contextmanager
def counting():
    """Count the events in COUNTED, and the calls of zraft's functions that actors make.

    Comprehensions and libraries are left out, because they differ between versions of Python.
    """
    counts, in_actor = Counter(), [False]

    def on_event(frame, event, _):
        if event == "call":
            code = frame.f_code
            is_simulator = code.co_filename.startswith(str(SOURCE / "sim"))
            is_ours = code.co_filename.startswith(str(SOURCE)) and not is_simulator
            in_actor.append(not is_simulator and (in_actor[-1] or (is_ours and code.co_name in ENTRY_POINTS)))
            counts["calls"] += in_actor[-1] and is_ours and not code.co_name.startswith("<")
            if code in COUNTED:
                counts[COUNTED[code]] += 1
        elif event == "return" and len(in_actor) > 1:
            in_actor.pop()

    previous = sys.getprofile()
    sys.setprofile(on_event)
    try:
        yield counts
    finally:
        sys.setprofile(previous)


def cost_of(request, pause_us):
    """Return the counts for one of a series of requests."""
    scene = Scene(1, OPTIONS)
    scene.cluster.begin()
    scene.pick("leader")
    client = ScriptedClient(scene.cluster)

    def send(count):
        for _ in range(count):
            client.ask(request)
            while not client.answers:
                scene.cluster.advance(100)
            assert client.answers.pop()[1] is None
            scene.cluster.advance(pause_us)

    send(REQUESTS)  # until the leader has chosen its preferred quorum
    with counting() as counts:
        send(REQUESTS)
    return {name: count / REQUESTS for name, count in counts.items()}


def check(cost, budget):
    """A budget that has become too generous fails too, because it would hide the next loss."""
    assert cost.keys() == budget.keys()
    assert all(0.85 * budget[name] <= cost[name] <= budget[name] for name in budget), cost


@pytest.mark.slow
@pytest.mark.parametrize(
    ("pause_us", "budget"),
    [
        pytest.param(
            1_000, {"bus messages": 11.8, "peer messages": 2.5, "syncs": 2.15, "calls": 387}, id="fast machine"
        ),
        pytest.param(
            9_000, {"bus messages": 15.2, "peer messages": 3.5, "syncs": 2.3, "calls": 492}, id="slow machine"
        ),
    ],
)
def test_the_cost_of_a_put(pause_us, budget):
    check(cost_of(requests.set_key(b"key", b"value"), pause_us), budget)


@pytest.mark.slow
def test_the_cost_of_a_get(monkeypatch):
    monkeypatch.setattr(term_check, "WORTHWHILE_READS", 10 * REQUESTS)  # as with other clients, which need a round
    check(cost_of(requests.get_value(b"key"), 1_000), {"bus messages": 8, "peer messages": 2.3, "calls": 200})


@pytest.mark.slow
def test_the_cost_of_a_compare_and_put():
    request = txn.transaction(txn.txn([txn.key(b"key").lease == 0], [txn.put(b"key", b"value")]))
    check(cost_of(request, 1_000), {"bus messages": 11.8, "peer messages": 2.5, "syncs": 2.15, "calls": 540})


class Relay(Actor):
    """Passes a countdown to the other relay."""

    def __init__(self, context):
        super().__init__(context)
        self.handle(Appended, self.on_count)

    def on_start(self):
        if self.context.name == "second":
            self.context.send("first", Appended(10 * REQUESTS))

    def on_count(self, sender, message):
        if message.sequence:
            self.context.send(sender, Appended(message.sequence - 1))
        else:
            self.context.push("host", control_envelope("supervisor", StopHost()))


@pytest.mark.slow
def test_the_cost_of_a_message_on_the_real_bus():
    with zmq.Context() as context:
        host = Host(context, "node", "host", [ActorSpec(name, Relay) for name in ("first", "second")])
        for name in host.slots:
            host.outbox.send("host", control_envelope("supervisor", StartActor(name, 1, dict.fromkeys(host.slots, 1))))
        with counting() as counts:
            host.run()
        host.close()
    check({"calls": counts["calls"] / counts["bus messages"]}, {"calls": 17})
