"""Locks, leases and queues under the faults that zraft-chaos injects."""

import asyncio
import time
from collections import Counter
from contextlib import suppress
from itertools import pairwise

import pytest

from tests.cluster.faults import LONG_SECONDS, all_faults
from zraft import AsyncClient, LeaseNotFound, LockBroken, LockLost, OutcomeUnknown, Unavailable, ZraftError
from zraft.recipes import AsyncLock, AsyncQueue

TTL_SECONDS = 2.0
LATE_SECONDS = 15.0
"""How late a lease may expire while the cluster fails and recovers, not counting outages."""
OUTAGE_SECONDS = 3.0
"""A longer time between two acknowledged writes is an outage."""


class Workload:
    """The workers' tasks and their observations."""

    def __init__(self):
        self.over = False
        self.holders = 0
        self.fenced_off = 0
        self.broken = 0
        self.tokens = []  # in the order in which the writes took effect
        self.leases = {}  # key -> (request time, response time)
        self.ended = {}
        self.added = set()
        self.confirmed = Counter()
        self.perhaps_confirmed = set()

    async def hold_locks(self, client):
        try:
            async with AsyncLock(client, "guard", ttl=TTL_SECONDS) as lock:
                self.holders += 1
                for _ in range(3):
                    await client.set("guarded", str(lock.token), fence=lock)
                    await asyncio.sleep(0.02)
        except LockLost:
            self.fenced_off += 1
        except LockBroken:  # lost after the last write was sent, so that only the release can report it
            self.broken += 1

    async def watch_guarded(self, client):
        async for change in await client.watch("guarded", since=0):
            self.tokens.append(int(change.value or 0))

    async def set_expiring_key(self, client):
        key = b"ends/%d" % len(self.leases)
        self.leases[key] = (time.monotonic(), 0.0)
        await client.set(key, "v", ttl=TTL_SECONDS)
        self.leases[key] = (self.leases[key][0], time.monotonic())
        await asyncio.sleep(0.1)

    async def watch_expirations(self, client):
        async for change in await client.watch("ends/", prefix=True, since=0):
            if change.value is None:
                self.ended[change.key] = time.monotonic()

    def outage_seconds(self, start, end):
        """Return how much of this period the outages took. A TTL pauses while there is no leader."""
        responses = [answered for _, answered in self.leases.values() if answered]
        outages = [(last, first) for last, first in pairwise(responses) if first - last > OUTAGE_SECONDS]
        return sum(max(0, min(end, first) - max(start, last)) for last, first in outages)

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
        """Keep requesting snapshots, so that nodes are killed while writing or receiving one."""
        for report in await client.status():
            with suppress(ZraftError):
                await client.snapshot(report["endpoint"], timeout=1.0)

    async def repeat(self, endpoints, work):
        """Run `work` in a loop, with a new client after each failure."""
        while not self.over:
            async with AsyncClient(endpoints, timeout=3) as client:
                with suppress(Unavailable, OutcomeUnknown, LeaseNotFound):
                    while not self.over:
                        await work(client)


async def until(condition):
    deadline = time.monotonic() + LATE_SECONDS
    while not condition():
        assert time.monotonic() < deadline
        await asyncio.sleep(0.05)


async def run(cluster, seed, seconds):
    workload = Workload()
    async with AsyncClient(cluster.endpoints, timeout=20) as observer:
        await observer.set("guarded", "0")
        for number in range(20):  # so that a snapshot takes a while
            await observer.set(f"large/{number}", bytes(50_000))
        watching = [
            asyncio.create_task(each(observer)) for each in (workload.watch_guarded, workload.watch_expirations)
        ]
        work = [
            *[workload.hold_locks] * 3,
            workload.set_expiring_key,
            workload.add_jobs,
            workload.take_snapshots,
            *[workload.do_jobs] * 3,
        ]
        async with all_faults(cluster, seed, seconds) as injector:
            working = [asyncio.create_task(workload.repeat(cluster.endpoints, each)) for each in work]
            await asyncio.sleep(seconds)
            assert injector.injected
        before = workload.holders
        await until(lambda: workload.holders > before)
        workload.over = True
        await asyncio.gather(*working)
        deadline = time.monotonic() + LATE_SECONDS
        while await observer.range("jobs/items/"):  # jobs of failed workers return when their leases expire
            assert time.monotonic() < deadline, "a job was never released"
            await workload.do_jobs(observer)
        await until(lambda: all(key in workload.ended for key, (_, answered) in workload.leases.items() if answered))
        for task in watching:
            task.cancel()
        await asyncio.gather(*watching, return_exceptions=True)
    return workload


@pytest.mark.parametrize(
    ("seed", "seconds"),
    [(1, 8.0), pytest.param(2, LONG_SECONDS, marks=[pytest.mark.long, pytest.mark.timeout(LONG_SECONDS + 120)])],
)
def test_nothing_is_held_twice_or_lost(make_cluster, seed, seconds):
    cluster = make_cluster(snapshot={"entries": 100, "keep": 20})
    workload = asyncio.run(run(cluster, seed, seconds))
    cluster.wait_converged()
    print(
        f"\n{workload.holders} holders, {workload.fenced_off} fenced off, {workload.broken} broken; "
        f"{len(workload.ended)} leases ended; {len(workload.added)} jobs, "
        f"{len(workload.perhaps_confirmed)} of unknown outcome"
    )
    assert workload.tokens == sorted(workload.tokens), "a write with an older token took effect after one with a newer"
    for key, (asked, answered) in workload.leases.items():
        if answered:
            ended = workload.ended[key]
            due = answered + TTL_SECONDS + workload.outage_seconds(answered, ended)
            assert asked + TTL_SECONDS <= ended <= due + LATE_SECONDS, key
    assert max(workload.confirmed.values()) == 1, "a job was confirmed by two workers"
    assert workload.added <= {*workload.confirmed, *workload.perhaps_confirmed}, "a job was lost"
