"""What idle workers cost, and how soon they start a job, in virtual time."""

import asyncio
from collections import Counter
from contextlib import suppress

import pytest

from tests.unit.recipes.queue.fleet import Fleet, add, record_requests
from tests.unit.recipes.virtual_node import in_virtual_time
from zraft.protocol.kinds import RequestKind
from zraft.recipes import AsyncQueue
from zraft.recipes.adapters import awaited
from zraft.recipes.queue.admin.summaries import summarize

pytestmark = pytest.mark.slow


@pytest.mark.parametrize(("workers", "timeout", "delayed"), [(43, None, 0), (17, 5, 0), (17, None, 411)])
@in_virtual_time
async def test_a_job_wakes_one_idle_worker(node, workers, timeout, delayed):
    for kind in ("claims", "items"):
        await add(node, "z", delayed, [kind])
    async with Fleet(node) as fleet:
        await fleet.start(workers, timeout)
        assert not fleet.calls
        await fleet.run_jobs()
        fleet.calls.clear()
        assert max([await fleet.run_jobs() for _ in range(19)]) < 0.05
        assert fleet.calls == {"txn": 19 * 2}, "a connection's newest poll gets every job"


@pytest.mark.parametrize(("frozen", "seconds"), [(1, 0.5), (199, 2.5)])
@in_virtual_time
async def test_frozen_workers_delay_a_job_briefly(node, frozen, seconds):
    async with Fleet(node) as fleet:
        await fleet.start(1)
        await fleet.start(frozen, is_frozen=True)
        assert 0.1 < await fleet.run_jobs() < seconds


@in_virtual_time
async def test_busy_workers_delay_nothing(node):
    async with Fleet(node) as fleet:
        await fleet.start(7, job_seconds=100)
        assert max([await fleet.run_jobs() for _ in range(7)]) < 0.05


@in_virtual_time
async def test_a_burst_wakes_as_many_workers_as_it_needs(node):
    async with Fleet(node) as fleet:
        await fleet.start(61, job_seconds=100)
        assert await fleet.run_jobs(9) < 0.05
        assert fleet.calls["lease"] == 9
        assert await fleet.run_jobs(52) < 0.05


@in_virtual_time
async def test_a_worker_that_is_canceled_before_its_claim_passes_the_job_on(node):
    client = Fleet(node).client(is_frozen=True)
    queue = AsyncQueue(client, "jobs")
    first, second = (asyncio.create_task(queue.take()) for _ in range(2))
    await asyncio.sleep(0.7)
    await queue.put("a")
    await asyncio.sleep(0.1)
    del client.lease
    first.cancel()
    assert (await asyncio.wait_for(second, 0.5)).attempts == 1


@pytest.mark.parametrize("timeout", [None, 0.6, 0.1])
@in_virtual_time
async def test_idle_workers_write_nothing(node, timeout):
    index = node.store.machine.last_applied
    async with Fleet(node) as fleet:
        await fleet.start(3, timeout)
        await asyncio.sleep(11)
    assert node.store.machine.last_applied == index


@in_virtual_time
async def test_canceling_waits_in_a_loop_writes_nothing_and_delays_no_job(node):
    queue = AsyncQueue(node.client, "jobs")
    index = node.store.machine.last_applied
    for _ in range(5):
        with suppress(TimeoutError):
            await asyncio.wait_for(queue.take(), 0.3)
    assert node.store.machine.last_applied == index
    taking = asyncio.create_task(queue.take())
    await asyncio.sleep(0.1)
    await queue.put("a")
    assert (await asyncio.wait_for(taking, 0.05)).value == b"a"


@in_virtual_time
async def test_an_idle_client_sends_one_request_for_all_its_workers(node):
    queue = AsyncQueue(node.client, "jobs")
    work = asyncio.create_task(queue.work(asyncio.sleep, concurrency=13))
    await asyncio.sleep(1)
    requests = record_requests(node)
    await asyncio.sleep(40)
    assert Counter(requests)[RequestKind.WATCH] == 8
    assert not {RequestKind.READ, RequestKind.COMMAND} & set(requests)
    queue.stop()
    await work


@pytest.mark.parametrize("uses_work", [False, True])
@in_virtual_time
async def test_spare_leases_are_renewed_for_one_ttl(node, uses_work):
    queue = AsyncQueue(node.client, "jobs", ttl=2.7)
    await add(node, "0", 5)
    if uses_work:
        work = asyncio.create_task(queue.work(lambda item: asyncio.sleep(0.1), concurrency=5))
    else:
        for item in [await queue.take() for _ in range(5)]:
            await item.done()
    await asyncio.sleep(1.5)
    renewing = record_requests(node)
    await asyncio.sleep(1.5)
    assert RequestKind.COMMAND in renewing
    index = node.store.machine.last_applied
    await asyncio.sleep(9)
    assert node.store.machine.last_applied == index
    await queue.put("a")
    if uses_work:
        await asyncio.sleep(0.5)
        queue.stop()
        await work
    else:
        assert await (await queue.take()).done()
    assert await queue.size() == 0


@in_virtual_time
async def test_a_reused_spare_is_renewed_for_as_long_as_its_job_runs(node):
    queue = AsyncQueue(node.client, "jobs", ttl=2.7)
    await add(node, "0", 2)
    await (await queue.take()).done()
    await asyncio.sleep(2.3)
    item = await queue.take()
    await asyncio.sleep(11)
    assert (item.lost, node.store.machine.lease_count) == (False, 1)


@pytest.mark.parametrize("limit", [1, 2, 100])
@in_virtual_time
async def test_a_queue_with_only_idle_workers_is_listed(node, limit):
    client = awaited(node.client)
    await node.client.set_many({f"c/other/{number}": "" for number in range(37)})
    for name in ("b", "d"):
        await AsyncQueue(node.client, name).put("", delay=3600)
    takes = [asyncio.create_task(AsyncQueue(node.client, name).take(1)) for name in "acde"]
    await asyncio.sleep(0.1)
    page, start = await summarize(client, b"", b"", limit)
    names = list(page)
    while start:
        page, start = await summarize(client, b"", start, limit)
        names += page
    assert names == [b"a", b"b", b"c", b"d", b"e"]
    page, start = await summarize(client, b"c/", b"c/", limit)
    assert (list(page), start) == ([b"c"], b"")
    await asyncio.gather(*takes)
