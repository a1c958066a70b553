"""Diverged replicas resume by themselves after a recovery, and only then."""

import asyncio

import pytest

import zraft
from tests.unit.recipes.replicated.priced_shop import load, saved, shop, total
from tests.unit.recipes.replicated.scene import (
    before_writes_to,
    freeze,
    opened,
    seconds_to_fail,
    seconds_until,
    store_no_checksums,
)
from tests.unit.recipes.virtual_node import in_virtual_time
from zraft.recipes import Diverged

pytestmark = [pytest.mark.slow, pytest.mark.usefixtures("replayed_log")]


async def diverge(node):
    old, canary = await opened(node, shop()).start(), await opened(node, shop(20)).start()
    await old.call.buy()
    await canary.call.buy()
    await asyncio.sleep(0.5)
    assert (type(old.error), type(canary.error)) == (Diverged, Diverged)
    await canary.close()
    return old


async def recover(node):
    await (await opened(node, shop(), recover=True).start()).close()


@in_virtual_time
async def test_diverged_replicas_resume_after_each_recovery(node):
    replicas = []
    for number in (1, 2):
        replicas.append(await diverge(node))
        await asyncio.sleep(3)
        assert {type(each.error) for each in replicas} == {Diverged}
        await recover(node)
        assert await seconds_until(node, lambda: not any(each.error for each in replicas)) < 1.1
        await replicas[0].call.buy()
        assert [await each.call.total() for each in replicas] == [30 * number] * number
        await replicas[0].checkpoint()


@in_virtual_time
async def test_a_replica_that_stopped_alone_resumes_after_a_rollback_and_a_recovery(node):
    async with opened(node, shop()) as old:
        async with opened(node, shop(20)) as canary:
            await canary.call.buy()
        await asyncio.sleep(3)
        assert (type(old.error), await node.client.get("j/live/diverged")) == (Diverged, b"0")
        await recover(node)
        await seconds_until(node, lambda: not old.error)
        assert await old.call.total() == 10


@in_virtual_time
async def test_diverged_replicas_resume_from_a_dump_but_not_when_the_object_is_deleted(node):
    await total(node, shop())
    dump = await saved(node)
    old = await diverge(node)
    await node.client.delete_prefix("j/")
    await asyncio.sleep(3)
    assert (type(old.error), await node.client.range("j/")) == (Diverged, [])
    await load(node, dump)
    await seconds_until(node, lambda: not old.error)
    assert await old.call.total() == 0


@in_virtual_time
async def test_a_recovery_that_a_replica_has_seen_does_not_count_for_a_later_divergence(node):
    async with opened(node, shop()) as old:
        await recover(node)
        canary = await opened(node, shop(20)).start()
        store_no_checksums(canary)
        await old.call.visit(), await canary.call.buy()
        await canary.close()
        await asyncio.sleep(3)
        assert (await node.client.get("j/live/diverged"), old._running().reader.restores) == (b"1", 0)


@in_virtual_time
async def test_a_replica_that_finds_another_divergence_waits_for_the_next_recovery(node):
    old = await diverge(node)
    await recover(node)
    await node.client.set("j/live/diverged", "1")
    await asyncio.sleep(5)
    assert (type(old.error), old._running().reader.restores) == (Diverged, 1)


@in_virtual_time
async def test_a_closed_replica_does_not_resume(node):
    old = await diverge(node)
    start = node.now
    await old.close()
    assert node.now - start < 0.1
    await recover(node)
    await asyncio.sleep(3)
    await seconds_to_fail(node, Diverged, old.call.total())


@in_virtual_time
async def test_a_replica_that_wakes_after_the_recovery_does_not_stop_the_object_again(node):
    async with opened(node, shop()) as late, opened(node, shop(20)) as canary:
        await late.call.buy()
        wake = freeze(late)
        await canary.call.buy()
        await canary.close()
        async with opened(node, shop(), recover=True) as recovered:
            wake()
            await seconds_until(node, lambda: late.error)
            await seconds_until(node, lambda: not late.error)
            assert (await late.call.total(), recovered.error) == (20, None)


@in_virtual_time
async def test_a_command_that_was_rejected_is_not_sent_after_the_recovery(node):
    node.client.timeout = 30
    async with opened(node, shop()) as old:
        await old.call.visit()
        before_writes_to(node, "live/log", lambda: asyncio.sleep(0.2))
        calls = [asyncio.Task(old.call.visit())]
        await asyncio.sleep(0.01)
        calls.append(asyncio.Task(old.call.buy()))
        await node.client.set("j/live/diverged", "1")
        assert [type(each) for each in await asyncio.gather(*calls, return_exceptions=True)] == [Diverged] * 2
        await recover(node)
        await seconds_until(node, lambda: not old.error)
        await old.call.visit()
        assert await old.call.total() == 0


@in_virtual_time
async def test_a_diverged_replica_resumes_at_a_round_trip_of_more_than_a_second(node, monkeypatch):
    old = await diverge(node)
    await asyncio.sleep(3)
    send = node.client.txn

    async def txn(*arguments, timeout=None, **options):
        if timeout is not None and timeout < 1.2:
            raise zraft.Unavailable("timed out")
        return await send(*arguments, timeout=timeout, **options)

    monkeypatch.setattr(node.client, "txn", txn)
    await recover(node)
    assert await seconds_until(node, lambda: not old.error) < 1.1
