"""Idle workers with separate clients, in virtual time. No lease expires here, so no test can rely on that."""

import asyncio
from collections import Counter
from contextlib import suppress

import pytest

import zraft
from tests.unit.recipes.recording import record_calls
from tests.unit.recipes.virtual_node import ENDPOINT, in_virtual_time
from zraft.recipes import AsyncQueue
from zraft.recipes.adapters import awaited
from zraft.recipes.queue import line as queue_line
from zraft.recipes.queue import search as queue_search
from zraft.recipes.queue.scan import Scanner
from zraft.recipes.waiting import Deadline

pytestmark = [pytest.mark.slow, pytest.mark.parametrize("level", [pytest.param(4, marks=pytest.mark.thorough), 5])]

LINE = "jobs/.idle/"


class Fleet:
    """Workers that share a connection, but nothing that a recipe can see. `calls` counts their calls by method."""

    def __init__(self, node):
        self.node, self.queue = node, AsyncQueue(node.client, "jobs")
        self.calls, self.started, self.served, self.tasks = Counter(), asyncio.Queue(), set(), []

    def client(self):
        client = zraft.AsyncClient([ENDPOINT], key="")
        client._runner = self.node.client._runner
        for name in ("txn", "range", "watch", "lease"):
            setattr(client, name, self._counted(name, getattr(client, name)))
        return client

    def _counted(self, name, method):
        def call(*arguments, **options):
            self.calls[name] += 1
            return method(*arguments, **options)

        return call

    async def start(self, count, timeout=None, job_seconds=0):
        async def work(number):
            queue = AsyncQueue(self.client(), "jobs", ttl=3600)
            while True:
                if item := await queue.take(timeout):
                    async with item:
                        self.started.put_nowait(number)
                        await asyncio.sleep(job_seconds)

        self.tasks += [asyncio.create_task(work(len(self.tasks) + number)) for number in range(count)]
        await asyncio.sleep(1.7)

    async def add_dead(self, count):
        await self.node.client.set_many({f"{LINE}{0:016x}-{number}": "" for number in range(count)})

    async def run_jobs(self, count=1):
        """Return the seconds until all of these jobs have started."""
        before = self.node.now
        await asyncio.gather(*(self.queue.put("") for _ in range(count)))
        for _ in range(count):
            self.served.add(await self.started.get())
        seconds = self.node.now - before
        await asyncio.sleep(0.03)  # or the same worker would be back in time for the next job
        return seconds

    async def places(self):
        return (await self.node.client.range(LINE, limit=0)).total


@pytest.mark.parametrize(("workers", "timeout", "delayed"), [(40, None, 0), (20, 5, 0), (20, None, 400)])
@in_virtual_time
async def test_the_cost_of_a_job_does_not_depend_on_the_idle_workers(
    node, level, workers, timeout, delayed, monkeypatch
):
    fleet = Fleet(node)
    for kind in ("claims", "items"):
        await node.client.set_many({f"jobs/{kind}/z{number}": "" for number in range(delayed)})
    await fleet.start(workers, timeout)
    await fleet.run_jobs()
    fleet.calls.clear()
    pages = record_calls(monkeypatch, Scanner, "read_page")
    assert max([await fleet.run_jobs() for _ in range(20)]) < 0.05
    assert fleet.calls.total() < 20 * 25, fleet.calls
    assert len(pages) < 20 * (2 if level == 5 else 14)
    assert await fleet.queue.size() == delayed


@in_virtual_time
async def test_workers_take_turns_at_long_jobs(node, level):
    fleet = Fleet(node)
    await fleet.start(10, job_seconds=1.2)
    for _ in range(20):
        await fleet.run_jobs()
        await asyncio.sleep(1.3)
    assert len(fleet.served) >= 9


@in_virtual_time
async def test_the_workers_of_a_burst_line_up_again_once_they_miss_a_job(node, level):
    fleet = Fleet(node)
    await fleet.start(20, job_seconds=0.3)
    await fleet.run_jobs(20)
    await asyncio.sleep(0.4)
    assert await fleet.places() <= 12
    await fleet.run_jobs()
    assert await fleet.places() >= 18


@in_virtual_time
async def test_idle_workers_send_few_requests(node, level):
    fleet = Fleet(node)
    await fleet.start(30)
    await asyncio.sleep(15)
    fleet.calls.clear()
    await asyncio.sleep(10)
    assert fleet.calls["txn"] < 30 * 3 and not fleet.calls["lease"], fleet.calls


@pytest.mark.parametrize("timeout", [0.6, 0.1])
@in_virtual_time
async def test_waiting_in_a_loop_writes_nothing(node, level, timeout):
    fleet = Fleet(node)
    await fleet.start(5, timeout)
    revision = node.store.machine.revision
    await asyncio.sleep(3)
    assert (node.store.machine.revision, await fleet.places()) == (revision, 5 if timeout > 0.5 else 0)


@in_virtual_time
async def test_waiting_with_a_new_queue_object_each_time_writes_nothing(node, level):
    client, revision = Fleet(node).client(), node.store.machine.revision
    for _ in range(3):
        assert await AsyncQueue(client, "jobs").take(1) is None
    assert node.store.machine.revision == revision


@in_virtual_time
async def test_canceling_waits_in_a_loop_writes_nothing(node, level):
    queue, revisions = Fleet(node).queue, []
    for _ in range(5):
        with suppress(asyncio.TimeoutError):
            await asyncio.wait_for(queue.take(), 1)
        revisions.append(node.store.machine.revision)
    assert revisions[-1] == revisions[1]


@pytest.mark.parametrize("seconds", [0.0015, 0.0025, 0.0035])
@in_virtual_time
async def test_a_canceled_join_leaves_no_second_place(node, level, seconds):
    fleet = Fleet(node)
    assert await fleet.queue.take(1) is None
    with suppress(asyncio.TimeoutError):
        await asyncio.wait_for(fleet.queue.take(), seconds)
    await asyncio.sleep(0.1)
    assert await fleet.queue.take(1) is None
    assert await fleet.places() == 1


@in_virtual_time
async def test_a_single_busy_worker_does_not_line_up(node, level):
    fleet = Fleet(node)
    await fleet.start(1)
    revision = node.store.machine.revision
    for _ in range(10):
        await fleet.run_jobs()
        await asyncio.sleep(0.1)
    assert node.store.machine.revision == revision + 10 * 3  # put, claim, done


@pytest.mark.parametrize(("dead", "seconds"), [(1, 0.05), (2, 1.5), (400, 2.5)])
@pytest.mark.parametrize("workers", [1, 10])
@in_virtual_time
async def test_dead_workers_delay_one_job_briefly(node, level, dead, seconds, workers):
    fleet = Fleet(node)
    await fleet.add_dead(dead)
    await fleet.start(workers)
    assert await fleet.run_jobs() < seconds
    assert max([await fleet.run_jobs() for _ in range(3)]) < 0.05


@in_virtual_time
async def test_the_successor_of_a_dead_fleet_keeps_checking_often(node, level):
    fleet = Fleet(node)
    await fleet.add_dead(100)
    await fleet.start(1)
    await asyncio.sleep(10)
    fleet.calls.clear()
    await asyncio.sleep(6)
    assert fleet.calls["txn"] >= 5
    assert await fleet.run_jobs() < 2.5


@in_virtual_time
async def test_busy_workers_delay_nothing(node, level):
    fleet = Fleet(node)
    await fleet.start(10, job_seconds=100)
    assert max([await fleet.run_jobs() for _ in range(10)]) < 0.05


@in_virtual_time
async def test_a_burst_wakes_many_workers_at_once(node, level):
    fleet = Fleet(node)
    await fleet.start(60, job_seconds=100)
    fleet.calls.clear()
    assert await fleet.run_jobs(8) < 0.05
    # Below level 5, all woken workers race for the oldest item, and each round has one winner.
    assert fleet.calls["txn"] < (100 if level == 5 else 250), fleet.calls
    assert await fleet.run_jobs(52) < (0.1 if level == 5 else 0.2)


@in_virtual_time
async def test_canceled_workers_leave_the_line(node, level):
    fleet = Fleet(node)
    await fleet.start(6)
    for task in fleet.tasks[:5]:
        task.cancel()
    assert await fleet.run_jobs() < 0.05
    assert await fleet.places() <= 1


@in_virtual_time
async def test_no_place_remains_after_a_single_timeout_or_close(node, level):
    fleet = Fleet(node)
    assert await fleet.queue.take(queue_search.MAX_FIRST_WAIT_SECONDS + 1) is None
    assert await fleet.places() == 0
    assert await fleet.queue.take(1) is None
    assert await fleet.places() == 1
    await fleet.queue.close()
    assert await node.client.range("") == await node.client.leases() == []


@in_virtual_time
async def test_a_wait_does_not_time_out_while_an_item_is_unclaimed(node, level, monkeypatch):
    monkeypatch.setattr(queue_line, "MIN_CHECK_SECONDS", 8)
    fleet = Fleet(node)
    await fleet.add_dead(2)
    queue = AsyncQueue(fleet.client(), "jobs")
    assert await queue.take(1) is None
    taking = asyncio.create_task(queue.take(1))
    await asyncio.sleep(0.5)
    assert await fleet.places() == 3
    await fleet.queue.put("x")
    assert (await taking).value == b"x"


@in_virtual_time
async def test_the_line_is_not_a_lock(node, level):
    fleet = Fleet(node)
    await fleet.start(3)
    assert (await fleet.places(), node.store.machine.lock_count, await fleet.queue.size()) == (3, 0, 0)


@in_virtual_time
async def test_workers_without_a_place_still_get_items_from_a_full_store(node, level):
    fleet = Fleet(node)
    for _ in range(3):
        await fleet.queue.put("", delay=1000)
    node.store.machine.set_quota(1)
    await fleet.start(3)
    assert (await fleet.places(), node.store.machine.lease_count) == (0, 3)  # the delays
    fleet.calls.clear()
    for claim in await node.client.range("jobs/claims/"):
        await node.client.delete(claim.key)
        await asyncio.wait_for(fleet.started.get(), 0.05)
    await asyncio.sleep(1)
    assert await fleet.queue.size() == 0
    assert fleet.calls["lease"] <= 3, "they must not try to join again after each item"


@in_virtual_time
async def test_workers_line_up_again_when_their_places_are_deleted(node, level):
    fleet = Fleet(node)
    await fleet.start(6)
    for place in await node.client.range(LINE):
        await node.client.revoke_lease(place.lease)
    assert await fleet.run_jobs() < 0.05
    await asyncio.sleep(11)
    assert await fleet.places() == 6


@pytest.mark.parametrize("has_joined_again", [False, True])
@in_virtual_time
async def test_a_claim_forgets_only_the_place_that_it_deleted(node, level, has_joined_again):
    """Another worker of the client can line up again while the response to the claim is on its way."""
    line = queue_line.Line(awaited(node.client), b"jobs", b"jobs/items/", b"jobs/claims/")
    await line.wait(1, Deadline(1))
    deleted = line.key
    await node.client.delete(deleted)
    for _ in range(2 * has_joined_again):  # the first call finds that the place is gone
        await line.wait(2, Deadline(1))
    line.on_claimed(deleted)
    assert [place.key for place in await node.client.range(LINE)] == [line.key] * has_joined_again
    assert (line.key is not None) == has_joined_again


@in_virtual_time
async def test_a_trickle_of_short_jobs_does_not_move_the_line(node, level):
    fleet = Fleet(node)
    await fleet.start(6)
    await fleet.run_jobs()
    places = await node.client.range(LINE)
    assert max([await fleet.run_jobs() for _ in range(10)]) < 0.05
    assert await node.client.range(LINE) == places


@in_virtual_time
async def test_a_worker_does_not_claim_in_vain_after_each_job_of_a_trickle(node, level):
    fleet = Fleet(node)
    await fleet.start(1)
    await fleet.run_jobs()
    before = node.store.machine.commands
    for _ in range(10):
        await fleet.run_jobs()
    assert (node.store.machine.commands - before) // 10 == 3  # put, claim and acknowledge; the rest are renewals
