"""Once a holder has seen a loss in one way, it sees it in all others, and its lease is left to expire."""

import asyncio
from math import inf

import pytest

from tests.unit.recipes.virtual_node import in_virtual_time
from zraft import InvalidRequest, LockLost, txn
from zraft.client.recipe_lease import RecipeLease
from zraft.recipes import AsyncElection, AsyncLock, AsyncParty, AsyncQueue, AsyncSemaphore

TTL = 2.7

KINDS = {
    "lock": (AsyncLock, "acquire"),
    "semaphore": (lambda client, name, **options: AsyncSemaphore(client, name, 3, **options), "acquire"),
    "election": (AsyncElection, "campaign"),
    "party": (AsyncParty, "join"),
}
SIGNS = {
    "lost": lambda holder: holder.lost,
    "lost_reason": lambda holder: holder.lost_reason is not None,
    "valid_until": lambda holder: holder.valid_until == -inf,
}


async def holding(node, kind, **options):
    create, method = KINDS[kind]
    holder = create(node.client, "a", ttl=TTL, **options)
    await getattr(holder, method)()
    return holder


async def block_during_a_renewal(node):
    """Return after the TTL, when the response to a renewal that would extend it has not been handled yet."""
    await node.until_renewing(TTL)
    node.block(TTL * 0.83)


@pytest.mark.parametrize("sign", SIGNS)
@pytest.mark.parametrize("kind", KINDS)
@in_virtual_time
async def test_a_late_renewal_does_not_undo_a_loss(node, kind, sign):
    reports = []
    holder = await holding(node, kind, on_lost=lambda: reports.append(node.now))
    await block_during_a_renewal(node)
    fence = holder.held
    assert SIGNS[sign](holder)
    assert not (await node.client.txn([fence], [txn.put("data", "stale")])).succeeded
    assert holder.lost or kind == "party"  # which rejoins with another lease
    await asyncio.sleep(0.1)
    assert len(reports) == 1


@in_virtual_time
async def test_a_job_that_saw_a_loss_is_not_acknowledged(node):
    queue = AsyncQueue(node.client, "jobs", ttl=TTL)
    await queue.put("job")
    seen = []

    async def handle(item):
        await block_during_a_renewal(node)
        seen.append(item.lost)
        await asyncio.sleep(0.13)
        seen.append(item.lost)
        queue.stop()

    await queue.work(handle)
    assert seen == [True, True] and await queue.size() == 1


@pytest.mark.parametrize("kind", ["lock", "semaphore", "election"])
@in_virtual_time
async def test_a_rejected_fence_is_a_loss_before_the_watch_reports_it(node, kind):
    reports = []
    node.holds_watches = True
    holder = await holding(node, kind, on_lost=lambda: reports.append(node.now))
    await node.client.delete(holder.key)
    assert not holder.lost
    with pytest.raises(InvalidRequest if kind == "election" else LockLost):
        await (holder.proclaim("new") if kind == "election" else node.client.set("data", "stale", fence=holder))
    assert "deleted" in holder.lost_reason
    await asyncio.sleep(TTL / 2)
    assert len(reports) == 1


@in_virtual_time
async def test_a_rejected_fence_of_an_earlier_key_does_not_cost_the_lease(node):
    lease = RecipeLease(await node.client.lease(TTL))
    lease.guard(b"later", 1013)
    lease.note_deleted(1007)
    lease.unguard(1013)
    lease.note_deleted(1013)
    assert not lease.lost


@in_virtual_time
async def test_a_released_acquisition_cannot_write_although_its_key_remains(node):
    lock = await holding(node, "lock")
    acquisition, key = lock.acquisition, lock.key
    backup = node.backup()
    await lock.release()
    await asyncio.sleep(0.13)
    node.restore(backup)
    assert acquisition.lost and await node.client.get(key) is not None
    with pytest.raises(LockLost):
        await node.client.set("data", "stale", fence=acquisition)
