"""Long polls for items on whole nodes: in the applier, and in a simulated cluster with the real client."""

import asyncio
from collections import Counter
from contextlib import suppress

import msgpack
import pytest

from tests.unit.actors import simulated
from tests.unit.actors.applier_harness import ApplierHarness, command, entries
from tests.unit.actors.frontend_harness import BUSY, NOT_LEADER, OK
from zraft.errors import Unavailable
from zraft.messages import Apply, CancelReads, ReadAt, RestoreSnapshot, TakeSnapshot, Watch
from zraft.protocol.codec import Query, ResultCode, decode_result, encode_query, encode_result
from zraft.protocol.wire.clients import WATCH_MS
from zraft.protocol.wire.peers import pack_entries
from zraft.recipes import AsyncQueue
from zraft.recipes.adapters import awaited
from zraft.recipes.queue.hints import wait_for_items
from zraft.recipes.waiting import Deadline
from zraft.sim.workloads.event_loop import recipes_in_virtual_time
from zraft.sim.workloads.programs import Program

ONE = encode_result(0, 1)


def polls(*tokens):
    return Watch(tuple((token, encode_query(Query.AVAILABLE, b"q", WATCH_MS, False)) for token in tokens))


def put_item(index):
    return Apply(index, pack_entries([command(index, b"q/items/%d" % index)]), ())


@pytest.fixture
def scene():
    scene = ApplierHarness().begin()
    scene.say(entries(1, 10), polls(1, 2))
    assert scene.responses() == []
    return scene


def test_the_applier_hints_lists_and_becomes_idle_again(scene):
    scene.say(put_item(11))
    assert scene.responses() == [(2, OK, ONE)]
    scene.say(ReadAt(11, ((3, encode_query(Query.QUEUES, b"", b"", b"", 9)),)))
    ((_, _, body),) = scene.responses()
    assert [(queue, clients) for _, _, clients, _, queue in decode_result(body)[1]] == [(b"q", 2)]
    scene.wake()
    assert scene.responses() == [(1, OK, ONE)]
    for _ in range(2):
        scene.wake()
    assert (bool(scene.applier.watches), scene.applier.wakeup_ms) == (False, None)


def test_an_older_client_may_say_that_it_has_a_lease(scene):
    scene.say(Watch(((3, encode_query(Query.AVAILABLE, b"q", WATCH_MS, True)),)), polls(4))
    scene.say(put_item(11), put_item(12))
    assert scene.responses() == [(4, OK, ONE), (3, OK, ONE)]


@pytest.mark.parametrize(
    ("fields", "word"),
    [
        ((Query.AVAILABLE, b"q", 9), "3 arguments"),
        ((Query.AVAILABLE, "q", 9, True), "key"),
        ((Query.AVAILABLE, b"q", -1, True), "wait_ms"),
        ((Query.AVAILABLE, b"q", 9, 1), "has_lease"),
        ((Query.QUEUES, b"", b"", b"", 1_001), "limit"),
        ((Query.QUEUES, b"", b"", b"", 9), "can wait"),
    ],
)
def test_a_malformed_poll_is_rejected(scene, fields, word):
    scene.say(Watch(((3, msgpack.packb(fields)),)))
    ((_, _, body),) = scene.responses()
    code, text = decode_result(body)
    assert code == ResultCode.BAD_COMMAND and word in text


def test_a_deposed_leader_redirects_the_polls(scene):
    scene.context.has_credit = lambda to: False  # so that the third is not even looked at
    scene.say(polls(3), Watch((), "tcp://next:1"))
    assert scene.responses() == [(token, NOT_LEADER, b"tcp://next:1") for token in (1, 2, 3)]
    assert not scene.applier.watches and scene.applier.watches.queues.next_ms is None


def test_the_poll_of_a_closed_connection_is_dropped(scene):
    scene.say(CancelReads((2, 77)), put_item(11))
    assert scene.responses() == [(2, BUSY, b""), (1, OK, ONE)]


def test_an_item_in_an_installed_snapshot_wakes_a_client(scene):
    """The revision does not show the change, because a state that replaces another can have any."""
    ahead = ApplierHarness().begin()
    noop = command(1)._replace(term=9)
    ahead.say(entries(1, 9), put_item(10), Apply(11, pack_entries([noop]), ()), TakeSnapshot(9, 0))
    ahead.deliver()
    assert ahead.applier.machine.revision == scene.applier.machine.revision
    scene.disk.names.update(ahead.disk.names)
    scene.restart_writer()
    scene.say(RestoreSnapshot(11))
    while scene.applier.loader.loading is not None:
        scene.to_writer()
        scene.to_applier()
    assert scene.responses() == [(2, OK, ONE)]


# ---- a simulated cluster ---------------------------------------------------------------------------------------------

QUIET = simulated.OPTIONS._replace(clients=1, think_ms=400)


class Fleet:
    """A cluster with programs. `woken` has the name and time of each one whose wait has ended."""

    def __init__(self, scene):
        self.scene, self.programs, self.woken = scene, [], {}
        self.jobs = []  # the name of the program that started each one

    def start(self, name, main):
        cluster = self.scene.cluster
        program = cluster.tenants.programs[name] = Program(cluster.shared, cluster.network, name, main)
        self.programs.append(program)
        return program

    async def poll(self, program):
        while program.name not in self.woken and not program.is_killed:
            with suppress(Unavailable):
                if await wait_for_items(awaited(program.client), b"q", Deadline()):
                    self.woken[program.name] = self.scene.now_ms

    async def watch(self, program):
        await anext(await program.client.watch("q/items/a"))
        self.woken[program.name] = self.scene.now_ms

    async def work(self, program):
        async def handle(job):
            self.jobs.append(program.name)
            await asyncio.sleep(3_600)

        await AsyncQueue(program.client, "q").work(handle, concurrency=8)

    def run_job(self):
        """Put a job, and return the milliseconds until it has started."""
        began_ms, before = self.scene.now_ms, len(self.jobs)

        async def produce(program):
            await AsyncQueue(program.client, "q").put("")

        self.start(f"producer{before}", produce)
        self.scene.run_until(lambda: len(self.jobs) > before)
        return self.scene.now_ms - began_ms

    async def put(self, program):
        await program.client.set("q/items/a", "", timeout=30)


@pytest.fixture
def fleet():
    with recipes_in_virtual_time():
        fleet = Fleet(simulated.Scene("hints", QUIET).begin())
        yield fleet
        for program in fleet.programs:
            program.kill()


def freeze(scene, leader):
    simulated.process_of(leader).paused_until_us = scene.cluster.scheduler.now_us + 60_000_000


FAULTS = {
    "crash": lambda scene, leader: leader.crash(power=True),
    "partition": simulated.Scene.cut_off,
    "freeze": freeze,
    **{
        name: lambda scene, leader, name=name: simulated.process_of(leader).ask_kill(name, 0)
        for name in ("applier", "consensus", "frontend")
    },
}


@pytest.mark.slow
@pytest.mark.parametrize("fault", FAULTS)
def test_a_poll_recovers_from_a_fault_of_the_leader_as_soon_as_a_watch(fleet, fault):
    scene, leader = fleet.scene, fleet.scene.pick("leader")
    fleet.start("poller", fleet.poll)
    fleet.start("watcher", fleet.watch)
    scene.run_for(310)
    FAULTS[fault](scene, leader)
    began_ms = scene.now_ms
    fleet.start("producer", fleet.put)
    scene.run_until(lambda: len(fleet.woken) == 2)
    assert fleet.woken["poller"] < min(fleet.woken["watcher"] + 150, began_ms + WATCH_MS - 1_000)


@pytest.mark.slow
def test_long_jobs_spread_over_idle_clients(fleet):
    names = [f"worker{number}" for number in range(4)]
    for name in names:
        fleet.start(name, fleet.work)
    fleet.scene.run_for(700)
    for _ in range(12):
        fleet.run_job()
        fleet.scene.run_for(100)
    assert Counter(fleet.jobs) == dict.fromkeys(names, 3)


@pytest.mark.thorough
def test_a_job_starts_within_3_s_if_199_of_200_idle_clients_are_frozen(fleet):
    live, *frozen = [fleet.start(f"worker{number}", fleet.work) for number in range(200)]
    fleet.scene.run_for(700)
    for program in frozen:
        program.loop.paused_until_us = fleet.scene.cluster.scheduler.now_us + 60_000_000
    assert 900 < fleet.run_job() < 3_000
    assert fleet.jobs == [live.name]


@pytest.mark.slow
def test_polls_count_as_watches(fleet):
    scene, leader = fleet.scene, fleet.scene.pick("leader")
    frontend = simulated.actor(leader, "frontend")
    for number in range(3):
        fleet.start(f"poller{number}", fleet.poll)
    scene.run_for(310)
    assert frontend.status()["client_watches"] == 3


@pytest.mark.slow
def test_an_idle_poll_takes_one_request_for_each_timeout_more_than_a_quiet_watch(fleet):
    scene = fleet.scene
    for name, main in (("poller", fleet.poll), ("watcher", fleet.watch)):
        fleet.start(name, main)
    scene.run_for(700)
    first = [program._core._outbox._last_id for program in fleet.programs]
    scene.run_for(2 * WATCH_MS)
    polled, watched = [program._core._outbox._last_id - id for program, id in zip(fleet.programs, first, strict=True)]
    assert polled == watched + 2
