"""Results at a full quota, in virtual time."""

import asyncio

import pytest

from tests.unit.recipes.queue.fleet import record_requests
from tests.unit.recipes.virtual_node import in_virtual_time, limit_to_usage
from zraft import QuotaExceeded
from zraft.recipes import AsyncLock, AsyncQueue, ResultLost
from zraft.recipes.queue import ballast
from zraft.statemachine import quota, record

JOBS = 24


async def full_queue(node, monkeypatch, limited, payload=b"x" * 30):
    monkeypatch.setattr(quota, "MIN_PREFIX_RESERVE_BYTES", 2000)
    monkeypatch.setattr(quota, "MIN_RESERVE_BYTES", 8000)
    queue = AsyncQueue(node.client, "a/jobs", max_attempts=1)
    jobs = [await queue.put(payload) for _ in range(JOBS)]
    if limited == "prefix":
        limit_to_usage(node)
    else:
        node.store.machine.set_quota(node.store.machine.contents.used_bytes)
    return queue, jobs


async def usage(node):
    return sum(len(entry.key) + len(entry.value) + 256 + 8 * bool(entry.lease) for entry in await node.client.range(""))


def test_the_size_of_a_key_is_that_of_the_state_machine():
    assert (ballast.KEY_BYTES, ballast.LEASED_KEY_BYTES) == (record.KEY_BYTES, 220 + record.LEASED_FIELDS_BYTES)


@pytest.mark.parametrize(("limited", "size"), [("prefix", 20), ("prefix", 300), ("prefix", 400), ("store", 300)])
@in_virtual_time
async def test_a_full_queue_drains_and_leaves_the_reserve_free(node, monkeypatch, limited, size):
    queue, jobs = await full_queue(node, monkeypatch, limited)
    before = await usage(node)

    async def handler(job):
        return b"x" * size

    await asyncio.wait_for(queue.work(handler, until_empty=True, keep_results=600, concurrency=2), 4)
    assert await usage(node) <= before
    assert {(await queue.find(job)).state for job in jobs} == {"done"}
    with pytest.raises(ResultLost, match="quota exceeded"):
        await queue.result(jobs[0])
    async with AsyncLock(node.client, "a/lock"):
        pass


@pytest.mark.parametrize("has_ballast", [True, False])
@in_virtual_time
async def test_done_in_raises_instead_of_using_the_reserve(node, monkeypatch, has_ballast):
    queue, _ = await full_queue(node, monkeypatch, "prefix")
    if not has_ballast:
        monkeypatch.setattr(ballast.Ballast, "toggle_for", lambda *_: [])
    errors = []

    async def handler(job):
        async def update(transaction):
            job.done_in(transaction, b"x" * 200)

        queue.stop()
        try:
            await node.client.transact(update)
        except QuotaExceeded as error:
            errors.append(error)

    await queue.work(handler, keep_results=600)
    assert len(errors) == has_ballast


@in_virtual_time
async def test_the_smallest_jobs_keep_a_result_that_is_no_longer_than_the_reason(node, monkeypatch):
    queue, jobs = await full_queue(node, monkeypatch, "prefix", payload=b"")

    async def handler(job):
        return "paid"

    await queue.work(handler, until_empty=True, keep_results=600)
    assert {await queue.result(job) for job in jobs} == {b"paid"}


@in_virtual_time
async def test_the_ballast_costs_no_request_and_ends_with_the_worker(node):
    queue, counts = AsyncQueue(node.client, "jobs"), []
    kinds = record_requests(node)

    async def handler(job):
        counts.append(len(kinds))
        return b"x" * 100

    for _ in range(5):
        await queue.put("job")
    await queue.work(handler, until_empty=True, keep_results=600)
    assert counts[-1] - counts[1] == 3
    assert len(await node.client.range("jobs/")) == 5


@pytest.mark.parametrize(("size", "is_kept"), [(300, True), (550, False)])
@in_virtual_time
async def test_the_record_of_a_retried_job_pays_for_its_result_too(node, size, is_kept):
    queue = AsyncQueue(node.client, "a/jobs")
    job_id = await queue.put("job")
    with pytest.raises(ValueError):
        async with await queue.take():
            raise ValueError
    limit_to_usage(node)

    async def handler(job):
        return b"x" * size

    await queue.work(handler, until_empty=True, keep_results=600)
    status = await queue.find(job_id)
    assert (status.state, status.error is None) == ("done", is_kept)
