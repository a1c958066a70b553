"""No request is lost because an actor on its path learns of a restart later than the frontend does."""

import pytest

from tests.simulation.slow_scene import SlowScene
from tests.simulation.timed_clients import TimedClient
from tests.unit.actors.simulated import process_of
from zraft.client import requests
from zraft.messages import ActorRestarted


def delay_notices(scene, process, receiver, about):
    """Let `receiver` read the supervisor's notices about one actor a second late."""

    def deliver(to, envelope):
        is_late = to == receiver and type(envelope.message) is ActorRestarted and envelope.message.actor == about
        scheduler.at(scheduler.now_us + 1_000_000 * is_late, process.deliver, to, envelope)

    scheduler = scene.cluster.scheduler
    process.slots["supervisor"]._deliver = deliver


@pytest.mark.slow
@pytest.mark.parametrize(
    ("killed", "late"),
    [("applier", "consensus"), ("applier frontend", "consensus"), ("frontend", "applier")],
)
def test_reads_continue_after_a_restart(killed, late):
    scene = SlowScene()
    leader, endpoint_of = scene.pick("leader"), scene.cluster.shared.endpoint_of
    reader = TimedClient(scene.cluster, "reader", {endpoint_of[node]: [node] for node in scene.machines})
    reader.call_every(requests.get_value(b"k"), 5)
    scene.run_for(200)
    reader.durations.clear()
    delay_notices(scene, process_of(leader), late, about=killed.split()[0])
    for name in killed.split():
        process_of(leader).ask_kill(name, 0)
    scene.run_for(1_500)
    assert reader.longest < 0.3 and not reader.errors


@pytest.mark.parametrize(
    ("relay", "about", "receiver"), [("frontend", "applier", "consensus"), ("consensus", "frontend", "applier")]
)
@pytest.mark.parametrize("restarts", ["relay", "receiver"])
def test_a_notice_is_relayed_again_if_either_end_restarts(relay, about, receiver, restarts):
    """A new relay has never sent it, and a new receiver may have started before the restart that it concerns."""

    def deliver(to, envelope):
        sent.append((to, envelope.message))
        process.deliver(to, envelope)

    scene, sent = SlowScene(), []
    process = process_of(scene.pick("leader"))
    process.ask_kill(about, 0)
    scene.run_for(50)
    process.slots[relay]._deliver = deliver
    process.ask_kill(relay if restarts == "relay" else receiver, 0)
    scene.run_for(50)
    assert (receiver, ActorRestarted(about, 2)) in sent
