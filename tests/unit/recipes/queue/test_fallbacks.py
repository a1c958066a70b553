"""Queues below feature level 5, and with nodes that give no hints, in virtual time."""

import asyncio

import pytest

from tests.unit.recipes.queue.fleet import Fleet, add
from tests.unit.recipes.recording import record_calls
from tests.unit.recipes.virtual_node import in_virtual_time
from zraft.client.cluster_level import RECHECK_SECONDS
from zraft.recipes import AsyncQueue
from zraft.recipes.queue.fallbacks import watch
from zraft.recipes.queue.fallbacks.scan import FIRST_PAGE_KEYS, Scan

pytestmark = pytest.mark.slow

at_level_4 = pytest.mark.parametrize("level", [4])
at_both_levels = pytest.mark.parametrize("level", [4, 5])
with_and_without_hints = pytest.mark.parametrize("knows_hints", [True, False])


async def work(queue, count=1):
    for _ in range(count):
        assert await (await queue.take()).done()


@at_level_4
@in_virtual_time
async def test_a_running_worker_notices_the_upgrade(node, level, monkeypatch):
    scans = record_calls(monkeypatch, Scan, "claim")
    queue = AsyncQueue(node.client, "jobs", ttl=3600)
    machine = node.store.machine
    await add(node, "0", 10)
    await work(queue, 5)
    assert (len(scans), machine.lease_count) == (5, 1)
    machine.skip(machine.last_applied + 1, 0, 5)
    await asyncio.sleep(RECHECK_SECONDS)
    await work(queue, 5)
    assert len(scans) == 5


@at_level_4
@with_and_without_hints
@in_virtual_time
async def test_a_scan_does_not_read_the_delayed_items(node, level, knows_hints):
    node.store.knows_hints = knows_hints
    fleet = Fleet(node)
    await add(node, "z", 523, ("items", "claims"))
    await add(node, "0", 1)
    queue = AsyncQueue(fleet.client(), "jobs")
    await work(queue)
    fleet.calls.clear()
    assert await queue.take(0) is None
    assert fleet.calls == {"txn": 1}


@at_level_4
@in_virtual_time
async def test_a_scan_passes_delayed_items_if_the_counts_show_an_available_one(node, level):
    await add(node, "y", 3 * FIRST_PAGE_KEYS, ("items", "claims"))
    await add(node, "z", 1)
    assert (await AsyncQueue(node.client, "jobs").take(0)).value == b"z000"


@at_level_4
@in_virtual_time
async def test_competing_clients_spread_their_claims(node, level):
    await add(node, "0", 400)
    async with Fleet(node) as fleet:
        await fleet.start(16)
        assert await fleet.queue.size() == 0
        assert fleet.calls["txn"] < 400 * 5  # a scan, a claim and an acknowledgment, and some lost claims


@at_level_4
@in_virtual_time
async def test_a_single_client_takes_the_items_in_order_again_after_losing_some(node, level):
    fleet = Fleet(node)
    queues = [AsyncQueue(fleet.client(), "jobs") for _ in range(5)]
    await add(node, "0", 5)
    await asyncio.gather(*map(work, queues))
    for queue in queues:
        assert await queue.take(0) is None
        await add(node, "0", 7)
        items = [await queue.take() for _ in range(7)]
        assert [item.value for item in items] == [b"0%03d" % number for number in range(7)]
        await asyncio.gather(*(item.done() for item in items))


@at_both_levels
@with_and_without_hints
@pytest.mark.parametrize("orphans", [1, 101])
@in_virtual_time
async def test_claims_of_deleted_items_hide_nothing_from_a_poll(node, level, orphans, knows_hints):
    node.store.knows_hints = knows_hints
    queue = AsyncQueue(node.client, "jobs")
    await add(node, "0000000000000000-a", orphans, ("claims",))
    await add(node, "0000000000000000-b", 2 * FIRST_PAGE_KEYS, ("items", "claims"))
    assert await queue.take(0) is None
    await add(node, "0000000000000000-c", 1)
    assert (await queue.take(0)).value.endswith(b"c000")


@pytest.mark.parametrize("level", [5])
@in_virtual_time
async def test_without_hints_equal_counts_are_trusted_only_for_a_while(node, level, monkeypatch):
    monkeypatch.setattr(watch, "VERIFY_SECONDS", 7)
    node.store.knows_hints = False
    queue = AsyncQueue(node.client, "jobs", ttl=3600)
    await add(node, "a", 3, ("items", "claims"))
    assert await queue.take(1) is None
    index = node.store.machine.last_applied
    assert await queue.take(1) is None
    assert node.store.machine.last_applied == index
    await node.client.delete("jobs/items/a000")
    await add(node, "c", 1)
    assert (await queue.take(20)).value == b"c000"


@at_both_levels
@in_virtual_time
async def test_without_hints_only_a_change_that_frees_an_item_causes_a_claim(node, level):
    node.store.knows_hints = False
    await add(node, "0", 1)
    async with Fleet(node) as fleet:
        held = await fleet.queue.take()
        await fleet.start(1)
        fleet.calls.clear()
        await fleet.queue.put("", delay=3600)
        await held.done()
        await asyncio.sleep(0.3)
        assert not fleet.calls
        await node.client.delete_prefix("jobs/claims/")
        await asyncio.wait_for(fleet.started.get(), 0.05)
