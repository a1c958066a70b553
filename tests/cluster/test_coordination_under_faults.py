"""Locks, leases and queues while nodes, actors, links and disks fail in every way that zraft-chaos knows."""

import asyncio
import os
import time
from collections import Counter
from contextlib import asynccontextmanager, suppress

import pytest

from zraft import AsyncClient, LeaseNotFound, LockLost, OutcomeUnknown, Unavailable, ZraftError
from zraft.chaos.injector import Injector
from zraft.chaos.schedule import KINDS, make_schedule
from zraft.chaos.target import OwnNodes
from zraft.chaos.watch import NodeWatch
from zraft.recipes import AsyncLock, AsyncQueue

LONG_SECONDS = float(os.environ.get("ZRAFT_TEST_STORM_SECONDS", "300"))
ACTORS = ("frontend", "transport", "consensus", "applier", "election_timer", "log_writer", "snapshot_writer")
TTL_SECONDS = 2.0
LATE_SECONDS = 15.0
"""A lease ends so long after its time at most, while the cluster fails and recovers."""


@asynccontextmanager
async def all_faults(cluster, seed, seconds):
    """Inject faults from the beginning of the block to its end."""
    began = time.monotonic()
    target = OwnNodes(cluster)

    def clock():
        return time.monotonic() - began

    watches = {name: NodeWatch(name, at, clock) for name, at in target.endpoints.items()}
    injector = Injector(target, watches, make_schedule(seed, KINDS, sorted(watches), ACTORS, seconds), clock)
    tasks = [asyncio.create_task(each) for each in (*(watch.run() for watch in watches.values()), injector.run())]
    try:
        yield injector
    finally:
        await injector.heal()
        while not all(watch.has_its_faults for watch in watches.values()):
            await asyncio.sleep(0.05)
        for task in tasks:
            task.cancel()
        await asyncio.gather(*tasks, return_exceptions=True)
        await injector.cancel()


class Notes:
    """What the workers saw."""

    def __init__(self):
        self.over = False
        self.holders = 0
        self.fenced_off = 0
        self.tokens = []  # in the order in which the writes took effect
        self.leases = {}  # when the grant was asked for, and when it was answered
        self.ended = {}
        self.added = set()
        self.confirmed = Counter()
        self.perhaps_confirmed = set()

    async def hold_locks(self, client):
        async with AsyncLock(client, "guard", ttl=TTL_SECONDS) as lock:
            self.holders += 1
            try:
                for _ in range(3):
                    await client.set("guarded", str(lock.token), fence=lock)
                    await asyncio.sleep(0.02)
            except LockLost:
                self.fenced_off += 1

    async def watch_guarded(self, client):
        async for change in await client.watch("guarded", since=0):
            self.tokens.append(int(change.value or 0))

    async def let_keys_end(self, client):
        key = b"ends/%d" % len(self.leases)
        self.leases[key] = (time.monotonic(), 0.0)
        await client.set(key, "v", ttl=TTL_SECONDS)
        self.leases[key] = (self.leases[key][0], time.monotonic())
        await asyncio.sleep(0.1)

    async def watch_ends(self, client):
        async for change in await client.watch("ends/", prefix=True, since=0):
            if change.value is None:
                self.ended[change.key] = time.monotonic()

    async def add_jobs(self, client):
        job = b"%d" % time.monotonic_ns()
        await AsyncQueue(client, "jobs").put(job)
        self.added.add(job)
        await asyncio.sleep(0.05)

    async def do_jobs(self, client):
        queue = AsyncQueue(client, "jobs", ttl=TTL_SECONDS)
        while (item := await queue.take(timeout=0.5)) is not None:
            try:
                self.confirmed[item.value] += await item.done()
            except OutcomeUnknown:
                self.perhaps_confirmed.add(item.value)

    async def take_snapshots(self, client):
        """So that nodes are killed while they take or get one."""
        for report in await client.status():
            with suppress(ZraftError):
                await client.compact(report["endpoint"], timeout=1.0)

    async def repeat(self, endpoints, work):
        """Do it again and again, with a new client after each failure."""
        while not self.over:
            async with AsyncClient(endpoints, timeout=3) as client:
                with suppress(Unavailable, OutcomeUnknown, LeaseNotFound):
                    while not self.over:
                        await work(client)


async def until(condition):
    give_up = time.monotonic() + LATE_SECONDS
    while not condition():
        assert time.monotonic() < give_up
        await asyncio.sleep(0.05)


async def run(cluster, seed, seconds):
    notes = Notes()
    async with AsyncClient(cluster.endpoints, timeout=20) as observer:
        await observer.set("guarded", "0")
        for number in range(20):  # so that a snapshot takes a while
            await observer.set(f"large/{number}", bytes(50_000))
        watching = [asyncio.create_task(each(observer)) for each in (notes.watch_guarded, notes.watch_ends)]
        work = [*[notes.hold_locks] * 3, notes.let_keys_end, notes.add_jobs, notes.take_snapshots, *[notes.do_jobs] * 3]
        async with all_faults(cluster, seed, seconds) as injector:
            working = [asyncio.create_task(notes.repeat(cluster.endpoints, each)) for each in work]
            await asyncio.sleep(seconds)
            assert injector.injected
        before = notes.holders
        await until(lambda: notes.holders > before)
        notes.over = True
        await asyncio.gather(*working)
        give_up = time.monotonic() + LATE_SECONDS
        while await observer.range("jobs/items/"):  # those of workers that failed are free when their leases end
            assert time.monotonic() < give_up, "a job is never free again"
            await notes.do_jobs(observer)
        await until(lambda: all(key in notes.ended for key, (_, answered) in notes.leases.items() if answered))
        for task in watching:
            task.cancel()
        await asyncio.gather(*watching, return_exceptions=True)
    return notes


@pytest.mark.parametrize(
    ("seed", "seconds"),
    [(1, 8.0), pytest.param(2, LONG_SECONDS, marks=[pytest.mark.long, pytest.mark.timeout(LONG_SECONDS + 120)])],
)
def test_nothing_is_held_twice_or_lost(make_cluster, seed, seconds):
    cluster = make_cluster(snapshot={"entries": 100, "keep": 20})
    notes = asyncio.run(run(cluster, seed, seconds))
    cluster.wait_converged()
    print(
        f"\n{notes.holders} holders, {notes.fenced_off} fenced off; {len(notes.ended)} leases ended; "
        f"{len(notes.added)} jobs, {len(notes.perhaps_confirmed)} of unknown outcome"
    )
    assert notes.tokens == sorted(notes.tokens), "a write with an older token took effect after one with a newer"
    for key, (asked, answered) in notes.leases.items():
        if answered:
            assert asked + TTL_SECONDS <= notes.ended[key] <= answered + TTL_SECONDS + LATE_SECONDS, key
    assert max(notes.confirmed.values()) == 1, "a job was confirmed by two workers"
    assert notes.added <= {*notes.confirmed, *notes.perhaps_confirmed}, "a job was lost"
