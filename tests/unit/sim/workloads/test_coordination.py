"""The lock and queue recipes in virtual time, with programs that are paused and killed."""

import asyncio

import pytest

from zraft.errors import LockLost
from zraft.recipes import AsyncLock, AsyncQueue
from zraft.sim.cluster import SimCluster
from zraft.sim.options import Options
from zraft.sim.transcript import Trace
from zraft.sim.violation import Violation
from zraft.sim.workloads.event_loop import recipes_in_virtual_time
from zraft.sim.workloads.programs import Program


class Scene:
    """A fault-free cluster that runs programs supplied by the test."""

    def __init__(self):
        options = Options(clients=0, spares=0, faults=("kill-actor",), fault_interval_ms=1_000_000_000)
        self.cluster = SimCluster(1, options, Trace())
        self.programs = self.cluster.coordination.programs
        self.cluster.begin()
        self.run(1)  # until there is a leader

    def start(self, main):
        name = f"p{len(self.programs) + 1}"
        program = self.programs[name] = Program(self.cluster.shared, self.cluster.network, name, main)
        return program

    def run(self, seconds):
        for _ in range(int(seconds * 20)):
            self.cluster.advance(50_000)


@pytest.fixture
def scene():
    with recipes_in_virtual_time():
        scene = Scene()
        yield scene
        scene.cluster.coordination.end()


@pytest.mark.slow
def test_a_holder_that_was_paused_cannot_write(scene):
    """fence-in-the-write: the lease expired during the pause, and another client holds the lock."""
    observed = []

    async def pause_with_the_lock(program):
        async with AsyncLock(program.client, "lock", ttl=1.0) as lock:
            await program.client.set("guarded", "first", fence=lock)
            await program.pause(3_000_000)
            with pytest.raises(LockLost):
                await program.client.set("guarded", "late", fence=lock)
            observed.append(await program.client.get("guarded"))

    async def wait_for_the_lock(program):
        await asyncio.sleep(1.0)
        async with AsyncLock(program.client, "lock", ttl=1.0) as lock:
            observed.append(program.loop.time())
            await program.client.set("guarded", "second", fence=lock)
            await asyncio.sleep(5.0)

    scene.start(pause_with_the_lock)
    scene.start(wait_for_the_lock)
    scene.run(6)
    began, value = observed
    assert 2.0 < began < 4.0
    assert value == b"second"


@pytest.mark.slow
def test_killed_workers_item_is_redelivered(scene):
    """one-worker-an-item: the next worker gets the item once the first worker's lease expires."""
    taken = []

    async def work(program):
        queue = AsyncQueue(program.client, "jobs", ttl=1.0)
        if program.name == "p1":
            await queue.put("job")
        item = await queue.take(30.0)
        assert item is not None
        taken.append((program.name, item.value))
        if program.name == "p1":
            await asyncio.sleep(60.0)
        assert await item.done() and await queue.size() == 0
        taken.append(("confirmed by", program.name.encode()))

    first = scene.start(work)
    scene.run(2)
    scene.start(work)
    scene.run(2)
    assert taken == [("p1", b"job")]
    first.kill()
    scene.run(2)
    assert taken == [("p1", b"job"), ("p2", b"job"), ("confirmed by", b"p2")]


def test_recipe_error_fails_the_run(scene):
    async def fail(program):
        raise KeyError("a mistake in a recipe")

    scene.start(fail)
    with pytest.raises(Violation, match="a mistake in a recipe"):
        scene.run(1)
