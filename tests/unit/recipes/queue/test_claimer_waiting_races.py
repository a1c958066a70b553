"""What happens between two requests of a waiting worker, or during its last one."""

import asyncio

import pytest

import zraft
from tests.unit.recipes.virtual_node import in_virtual_time
from zraft.recipes import AsyncQueue
from zraft.recipes.queue import records


@in_virtual_time
async def test_a_loop_of_short_waits_survives_an_outage_shorter_than_the_clients_timeout(node):
    queue = AsyncQueue(node.client, "jobs")

    async def take_in_a_loop():
        while True:
            if item := await queue.take(timeout=0.37):
                return item.value

    worker = asyncio.create_task(take_in_a_loop())
    await asyncio.sleep(0.13)
    node.is_down = True
    await asyncio.sleep(1.87)  # the timeout is 2 s
    node.is_down = False
    await queue.put("after the outage")
    assert await worker == b"after the outage"


@in_virtual_time
async def test_a_longer_outage_fails_the_next_call(node):
    queue = AsyncQueue(node.client, "jobs")
    first = asyncio.create_task(queue.take(timeout=0.37))
    await asyncio.sleep(0.13)
    node.is_down = True
    assert await first is None
    with pytest.raises(zraft.Unavailable):
        await queue.take(timeout=0.37)


@in_virtual_time
async def test_a_client_that_is_closed_during_an_overdue_poll_ends_the_wait_with_an_error(node):
    take = asyncio.create_task(AsyncQueue(node.client, "jobs").take(timeout=0.37))
    await asyncio.sleep(0.13)
    node.is_down = True
    await asyncio.sleep(0.71)
    await node.client.close()
    with pytest.raises(zraft.Closed):
        await take


@in_virtual_time
async def test_a_poll_that_fails_before_the_deadline_does_not_hide_an_outage(node):
    take = asyncio.create_task(AsyncQueue(node.client, "jobs").take(timeout=17.3))
    await asyncio.sleep(0.13)
    node.is_down = True
    with pytest.raises(zraft.Unavailable):
        await take


@in_virtual_time
async def test_a_worker_with_a_prefix_waits_for_its_own_queue(node):
    queue = AsyncQueue(node.client.namespace("app/"), "jobs")
    take = asyncio.create_task(queue.take(timeout=3.7))
    await asyncio.sleep(0.13)
    await queue.put("inside")
    assert (await take).value == b"inside"
    assert node.now < 0.5


@in_virtual_time
async def test_a_retry_is_not_delivered_if_its_claim_expires_before_its_id_is_read(node, monkeypatch):
    async def pause_while_another_worker_finishes(*arguments):
        monkeypatch.undo()
        node.block(4.3)
        await node.client.delete_prefix("jobs/claims/")
        assert await (await AsyncQueue(node.client, "jobs").take(0)).done()
        return await records.read_of(*arguments)

    queue = AsyncQueue(node.client, "jobs", ttl=3, retry_delay=0)
    job = await queue.put("")
    for _ in range(2):
        await (await queue.take(0)).give_back()
    monkeypatch.setattr(records, "read_of", pause_while_another_worker_finishes)
    item = await queue.take(13)
    assert item is None, f"job {job} was delivered as {item.id}"
