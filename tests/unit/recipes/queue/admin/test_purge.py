"""Purging a queue."""

import asyncio
from contextlib import suppress

import pytest

from tests.unit.recipes.virtual_node import in_virtual_time, limit_to_usage
from zraft import InvalidRequest
from zraft.protocol.key_layout import MAX_NAME_BYTES
from zraft.protocol.limits import MAX_LARGE_VALUE_BYTES
from zraft.recipes import AsyncQueue, QueueCounts
from zraft.recipes.adapters import awaited
from zraft.recipes.queue.admin.purge import Purge


async def purge(client, name, state=None):
    return await AsyncQueue(client, name).purge(state)


@pytest.mark.parametrize(
    ("state", "left"),
    [(None, (0, 0, 1, 3)), ("waiting", (0, 3, 1, 3)), ("delayed", (2, 0, 1, 3)), ("dead", (2, 3, 1, 1))],
)
@in_virtual_time
async def test_only_the_chosen_state_is_removed_even_under_a_full_quota(node, monkeypatch, state, left):
    monkeypatch.setattr("zraft.recipes.queue.admin.purge.PAGE_ITEMS", 2)
    queue = AsyncQueue(node.client, "a/jobs")
    for _ in range(3):
        await queue.put("now")
        await queue.put("later", delay=600)
        await queue.dead_letters.put("dead")
    async with await queue.take(), await queue.dead_letters.take():
        limit_to_usage(node)
        assert await purge(node.client, b"a/jobs", state) == 9 - sum(left)
        counts = await queue.counts()
        assert counts == QueueCounts(*left)
        assert len(await node.client.range("a/jobs/claims/")) == counts.delayed + counts.claimed


@in_virtual_time
async def test_each_job_is_either_delivered_or_counted_by_one_purge(node, monkeypatch):
    monkeypatch.setattr("zraft.recipes.queue.admin.purge.MAX_LIST", 4)
    queue = AsyncQueue(node.client, "jobs")
    for _ in range(100):
        await queue.put("job")
    delivered = []

    async def work():
        while item := await queue.take(0):
            delivered.append(await item.done())

    first, second, *_ = await asyncio.gather(purge(node.client, b"jobs"), purge(node.client, b"jobs"), work(), work())
    assert 0 < len(delivered) < 100 and all(delivered)
    assert first + second + len(delivered) == 100
    assert not await node.client.range("jobs/")


@pytest.mark.parametrize(
    ("name_bytes", "value_bytes", "jobs"),
    [(1, MAX_LARGE_VALUE_BYTES, 5), (MAX_NAME_BYTES - 4, 1, 130)],
)
@in_virtual_time
async def test_the_largest_payloads_and_names_are_purged(node, name_bytes, value_bytes, jobs):
    name = b"q" * name_bytes
    queue = AsyncQueue(node.client, name)
    for _ in range(jobs):
        await queue.put(bytes(value_bytes))
    assert await purge(node.client, name) == jobs
    assert await queue.size() == 0


@in_virtual_time
async def test_a_job_that_is_retried_meanwhile_is_removed_but_a_new_one_is_not(node):
    async def fail_next():
        with suppress(ValueError):
            async with await queue.take(0):
                raise ValueError

    queue = AsyncQueue(node.client, "jobs", retry_delay=0)
    await queue.put("old")
    await fail_next()
    run = Purge(awaited(node.client), b"jobs", None, await node.client.revision())
    await queue.put("new")
    for _ in range(2):  # the second failure moves the old job behind the new one
        await fail_next()
    await queue.put("newest")
    assert not await run.remove_page()
    assert [entry.value for entry in await node.client.range("jobs/items/")] == [b"new", b"newest"]


@in_virtual_time
async def test_a_purge_of_results_visits_every_page_and_keeps_later_ones(node, monkeypatch):
    monkeypatch.setattr("zraft.recipes.queue.admin.purge.MAX_LIST", 2)
    queue = AsyncQueue(node.client, "jobs")

    async def handler(job):
        return job.value

    async def finish(count):
        jobs = [await queue.put("job") for _ in range(count)]
        await queue.work(handler, until_empty=True, keep_results=600)
        return jobs

    await finish(5)
    run = Purge(awaited(node.client), b"jobs", "done", await node.client.revision())
    (later,) = await finish(1)
    while await run.remove_page():
        pass
    assert (run.removed, await queue.result(later)) == (5, b"job")


@in_virtual_time
async def test_an_invalid_state_removes_nothing_and_a_foreign_key_is_kept_and_named(node):
    queue = AsyncQueue(node.client, "jobs")
    await queue.put("job")
    await node.client.set("jobs/items/42", "not a job")
    with pytest.raises(InvalidRequest, match="claimed"):
        await queue.purge("claimed")
    assert await queue.size() == 2
    with pytest.raises(InvalidRequest, match="jobs/items/42"):
        await queue.purge()
    assert [entry.key for entry in await node.client.range("jobs/")] == [b"jobs/items/42"]
