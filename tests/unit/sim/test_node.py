"""Messages for the host of a simulated actor wait while it cannot run."""

import pytest

from tests.unit.actors.simulated import OPTIONS, Scene, actor, incarnations, process_of


@pytest.fixture
def scene():
    scene = Scene(1, OPTIONS._replace(nodes=1, clients=0))
    scene.machines["n1"].start()
    scene.run_until(lambda: process_of(scene.machines["n1"]).supervisor.up)
    return scene


def test_waiting_messages_do_not_multiply_their_retries(scene):
    machine, scheduler = scene.machines["n1"], scene.cluster.scheduler
    process, events = process_of(machine), scheduler.events
    process.paused_until_us = scheduler.now_us + 1_000
    for _ in range(3):
        process.ask_kill("applier", 0)
    for _ in range(8):  # the pause is extended just before it ends
        scheduler.run_until(process.paused_until_us - 1)
        process.paused_until_us += 1_000
    assert scheduler.events - events < 100
    assert incarnations(machine)["applier"] == 1
    scene.run_until(lambda: incarnations(machine)["applier"] == 2, within_ms=10)


def test_a_new_thread_reads_the_messages_that_the_crashed_one_left(scene):
    machine = scene.machines["n1"]
    process = process_of(machine)
    process.slots["applier"].paused_until_us = 1 << 40
    process.kill("applier", 0)
    scene.run_for(10)
    assert actor(machine, "applier") is None, "the request to start it is waiting"
    process.end_thread("applier")
    scene.run_until(lambda: actor(machine, "applier"), within_ms=10)
