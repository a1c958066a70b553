"""Locks and writes with `ttl=` whose put grants the lease, and the change to that at `finalize-upgrade`."""

import asyncio
import os

import pytest

from tests.unit.recipes.virtual_node import in_virtual_time
from zraft.client import recipe_lease
from zraft.errors import OutcomeUnknown, QuotaExceeded
from zraft.recipes import AsyncLock, AsyncParty, Lock


async def drop_responses(node):
    """Until `del node._respond`."""
    await node.client.delete("a")  # opens the session
    node._respond = lambda *response: None


def test_a_lock_keeps_its_key_layout_and_records_its_process(client):
    with Lock(client, "a", ttl=7) as lock:
        lease = client.get_entry(lock.key).lease
        assert lock.key == b"a/%x" % lease and 2**52 <= lease < 2**53
        assert client.show_lease(lease).ttl == 7
        assert [holder.pid for holder in lock.holders()] == [os.getpid()]


@in_virtual_time
async def test_a_lock_neither_uses_nor_revokes_another_lease_with_its_id(node):
    taken = await node.client.grant_lease(60, recipe_lease.MIN_LEASE_ID)
    lock = AsyncLock(node.client, "a")
    with pytest.MonkeyPatch.context() as patch:
        draws = iter([0, 0, 7919])
        patch.setattr(recipe_lease, "randbelow", lambda limit: next(draws))
        assert await lock.acquire(blocking=False)
    await lock.release()
    assert (await node.client.show_lease(taken.id)).keys == []


@pytest.mark.parametrize("is_canceled", [False, True])
@in_virtual_time
async def test_a_contender_that_gets_no_response_removes_its_key(node, is_canceled):
    machine = node.store.machine
    await drop_responses(node)
    acquiring = asyncio.Task(AsyncLock(node.client, "a", ttl=60).acquire(timeout=1))
    await asyncio.sleep(0.05)
    assert machine.lock_count == 1
    if is_canceled:
        acquiring.cancel()
    with pytest.raises(asyncio.CancelledError if is_canceled else OutcomeUnknown):
        await acquiring
    del node._respond
    await asyncio.sleep(10)
    assert (machine.lock_count, machine.lease_count) == (0, 0)


@in_virtual_time
async def test_a_member_that_leaves_while_it_joins_leaves_nothing(node):
    machine = node.store.machine
    party = AsyncParty(node.client, "a")
    joining = asyncio.Task(party.join())
    await asyncio.sleep(0)
    await party.leave()
    await joining
    assert (machine.lock_count, machine.lease_count) == (0, 0)


@in_virtual_time
async def test_the_ttl_counts_from_the_request_and_is_then_renewed(node):
    await node.client.delete("a")
    respond = node._respond
    node._respond = lambda *response: (node.block(0.5), respond(*response))
    sent_at = node.now
    async with AsyncLock(node.client, "a", ttl=10) as lock:
        del node._respond
        assert lock.acquisition._lease._kept.valid_until == pytest.approx(sent_at + 10)
        await asyncio.sleep(15)
        assert not lock.lost


@pytest.mark.parametrize("ttl", [2.437, 6.519])
@in_virtual_time
async def test_the_cluster_grants_exactly_the_ttl_that_a_holder_relies_on(node, ttl):
    async with AsyncLock(node.client, "a", ttl=ttl):
        (entry,) = await node.client.range("a/")
        assert (await node.client.show_lease(entry.lease)).ttl == ttl


@in_virtual_time
async def test_a_write_gets_exactly_its_ttl(node):
    await node.client.set("a", "", ttl=2.437)
    assert (await node.client.show_lease((await node.client.get_entry("a")).lease)).ttl == 2.437


@in_virtual_time
async def test_a_rejected_write_raises_and_leaves_no_lease(node):
    machine = node.store.machine
    machine.set_quota(1)
    with pytest.raises(QuotaExceeded):
        await node.client.set_many({"a": "", "b": ""}, ttl=60)
    assert (machine.commands, machine.lease_count) == (2, 0)
