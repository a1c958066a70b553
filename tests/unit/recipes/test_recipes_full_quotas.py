"""Writes and recipes when the quota of a prefix or the leases are used up, in virtual time."""

import asyncio

import pytest

from tests.unit.recipes.virtual_node import in_virtual_time, limit_to_usage
from zraft import QuotaExceeded
from zraft.recipes import AsyncCounter, AsyncQueue
from zraft.statemachine import quota


@in_virtual_time
async def test_a_rejected_write_with_a_ttl_leaves_no_lease(node):
    client = node.client
    await client.set("a/old", "")
    limit_to_usage(node)
    with pytest.raises(QuotaExceeded, match="['/]a/'"):
        await client.set("a/new", "", ttl=600)
    with pytest.raises(QuotaExceeded, match="['/]a/'"):
        await client.set_many({f"a/{number}": "" for number in range(300)}, ttl=600)
    assert (await client.range(""), node.store.machine.lease_count) == ([(b"a/old", b"")], 0)


@in_virtual_time
async def test_a_counter_changes_only_while_it_needs_no_further_digit(node):
    await node.client.set("a/n", "8")
    limit_to_usage(node)
    counter = AsyncCounter(node.client, "a/n")
    assert await counter.add() == 9
    with pytest.raises(QuotaExceeded, match="['/]a/'"):
        await counter.add()
    assert await node.client.increment("a/n", -1) == 8


@in_virtual_time
async def test_an_idle_worker_keeps_no_lease_and_drains_the_queue(node):
    client, queue = node.client, AsyncQueue(node.client, "a/jobs")
    await queue.put("job", delay=1000)
    limit_to_usage(node)
    taking = asyncio.create_task(queue.take())
    await asyncio.sleep(2)
    assert node.store.machine.lease_count == 1  # the delay
    await client.delete_prefix("a/jobs/claims/")
    limit_to_usage(node)
    assert await (await asyncio.wait_for(taking, 0.1)).done()


@in_virtual_time
async def test_waiting_leaves_the_last_lease_for_a_claim(node, monkeypatch):
    monkeypatch.setattr(quota, "MAX_LEASES", 1)
    monkeypatch.setattr(quota, "RESERVE_LEASES", 0)
    node.store.machine.set_quota(10**6)
    queue = AsyncQueue(node.client, "jobs")
    taking = asyncio.create_task(queue.take())
    await asyncio.sleep(2)
    await queue.put("first")
    assert (await taking).value == b"first"
    await queue.put("second")
    with pytest.raises(QuotaExceeded, match="leases"):
        await node.client.lease(60)
    assert (await queue.take()).value == b"second"  # its claim grants a lease
