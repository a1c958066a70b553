"""Each acquisition ends once, also if its wait is ended twice. If only the user can end it, a wait for it raises."""

import asyncio
from contextlib import suppress

import pytest

import zraft
from tests.unit.recipes.virtual_node import in_virtual_time
from zraft.recipes import AsyncElection, AsyncLock, AsyncParty, AsyncSemaphore

TTL = 3
ENDED_FROM_OUTSIDE = [(AsyncElection, "campaign", "resign"), (AsyncParty, "join", "leave")]


@pytest.mark.parametrize(("kind", "take", "end"), ENDED_FROM_OUTSIDE)
@in_virtual_time
async def test_a_wait_that_is_ended_and_canceled_leaves_no_key(node, kind, take, end):
    await node.client.set("session", "")
    contender = kind(node.client, "a", ttl=3600)
    waiting = asyncio.create_task(getattr(contender, take)())
    await asyncio.sleep(0)
    await asyncio.sleep(0)
    await getattr(contender, end)()
    waiting.cancel()
    await asyncio.sleep(1)
    assert node.store.machine.revision == 1003 and await node.client.range("a/") == []


@pytest.mark.parametrize(("kind", "take", "end"), ENDED_FROM_OUTSIDE)
@in_virtual_time
async def test_a_wait_can_be_ended_while_its_lost_acquisition_is_still_being_deleted(node, kind, take, end):
    async def take_again_after_a_loss():
        await getattr(contender, take)()
        node.is_down = True
        await asyncio.sleep(TTL + 1)
        is_waiting.set()
        with suppress(zraft.Closed):
            await getattr(contender, take)()

    contender, is_waiting = kind(node.client, "a", ttl=TTL), asyncio.Event()
    task = asyncio.create_task(take_again_after_a_loss())
    await is_waiting.wait()
    await asyncio.sleep(0.1)
    await getattr(contender, end)()
    node.is_down = False
    await task
    await asyncio.sleep(10)
    assert await node.client.range("a/") == []


@in_virtual_time
async def test_a_member_that_leaves_while_it_rejoins_leaves_no_key(node):
    party = AsyncParty(node.client, "a", ttl=3600, on_lost=lambda: asyncio.create_task(party.leave()))
    await party.join()
    await node.client.delete(party.key)
    await asyncio.sleep(1)
    assert node.store.machine.revision == 1004 and await node.client.range("a/") == []


@pytest.mark.parametrize("polls", [False, True])
@in_virtual_time
async def test_a_campaign_from_on_lost_leads_again(node, polls):
    async def campaign():
        while not await election.campaign(timeout=0.5 if polls else None):
            pass

    again = []
    election = AsyncElection(node.client, "a", ttl=TTL, on_lost=lambda: again.append(asyncio.create_task(campaign())))
    await election.campaign()
    await node.client.delete(election.key)
    await asyncio.sleep(0.5)
    assert again[0].done() and election.is_leader and (await election.leader()).key == election.key


@in_virtual_time
async def test_a_campaign_waits_for_a_deposed_run_of_another_task(node):
    election = AsyncElection(node.client, "a", ttl=TTL, on_lost=list)
    run = asyncio.create_task(election.run(lambda: asyncio.sleep(3 * TTL)))
    await asyncio.sleep(1)
    await node.client.delete(election.key)
    await asyncio.sleep(1)
    assert await election.campaign() and node.now > 3 * TTL
    await run


@in_virtual_time
async def test_a_campaign_waits_until_another_task_has_resigned_its_lost_acquisition(node):
    election = AsyncElection(node.client, "a", ttl=TTL)
    await election.campaign()
    await node.client.delete(election.key)
    await asyncio.sleep(1)
    second = asyncio.create_task(election.campaign())
    await asyncio.sleep(3 * TTL)
    assert not second.done() and not election.is_leader
    with pytest.raises(zraft.LockLost):
        await node.client.set("data", "stale", fence=election)
    await election.resign()
    assert await second and (await election.leader()).key == election.key


@in_virtual_time
async def test_a_campaign_ends_the_lost_acquisition_of_a_task_that_has_ended(node):
    election = AsyncElection(node.client, "a", ttl=TTL)
    await asyncio.create_task(election.campaign())
    await node.client.delete(election.key)
    await asyncio.sleep(1)
    assert await election.campaign(timeout=1) and election.is_leader


@in_virtual_time
async def test_an_acquire_from_on_lost_also_raises_behind_another_waiter(node):
    again = []
    lock = AsyncLock(node.client, "a", ttl=TTL, on_lost=lambda: again.append(asyncio.create_task(lock.acquire())))
    await lock.acquire()
    waiter = asyncio.create_task(lock.acquire())
    await node.client.delete(lock.key)
    await asyncio.sleep(1)
    with pytest.raises(zraft.InvalidRequest, match="has not been released"):
        await again[0]
    await lock.release()
    assert await waiter


@pytest.mark.parametrize("polls", [False, True])
@in_virtual_time
async def test_an_acquire_from_on_lost_without_a_release_raises_after_the_ttl(node, polls):
    async def acquire():
        while not await lock.acquire(timeout=0.5 if polls else None):
            pass

    again = []
    lock = AsyncLock(node.client, "a", ttl=TTL, on_lost=lambda: again.append(asyncio.create_task(acquire())))
    await lock.acquire()
    await node.client.delete(lock.key)
    await asyncio.sleep(TTL - 0.5)
    assert not again[0].done()
    with pytest.raises(zraft.InvalidRequest, match="a was lost, but has not been released: call release"):
        await again[0]
    assert node.now < TTL + 1.5


@in_virtual_time
async def test_a_lost_permit_is_reported_although_another_is_still_held(node):
    semaphore = AsyncSemaphore(node.client, "a", 2, ttl=TTL)
    for _ in range(2):
        await asyncio.create_task(semaphore.acquire())
    await node.client.delete((await node.client.range("a/"))[0].key)
    with pytest.raises(zraft.InvalidRequest, match="has not been released"):
        await asyncio.create_task(semaphore.acquire(3 * TTL))


@pytest.mark.parametrize(("in_block", "seconds_after_loss"), [(True, 3 * TTL), (False, 3 * TTL)])
@in_virtual_time
async def test_a_waiter_outlasts_a_holder_that_is_going_to_release(node, in_block, seconds_after_loss):
    async def work():
        waiters.append(asyncio.create_task(lock.acquire()))
        await asyncio.sleep(2 * TTL)
        await node.client.delete(lock.key)
        await asyncio.sleep(seconds_after_loss)
        assert lock.lost

    lock, waiters = AsyncLock(node.client, "a", ttl=TTL), []
    if in_block:
        async with lock:
            await work()
    else:
        await lock.acquire()
        await work()
        await lock.release()
    assert await waiters[0]


@in_virtual_time
async def test_a_waiter_whose_expired_key_awaits_its_deletion_lines_up_again(node, monkeypatch):
    holders = [AsyncSemaphore(node.client, "a", 2, ttl=3600) for _ in range(2)]
    for holder in holders:
        await holder.acquire()
    waiter = AsyncSemaphore(node.client, "a", 2, ttl=60)
    acquiring = asyncio.create_task(waiter.acquire())
    await asyncio.sleep(0.1)
    behind = asyncio.create_task(AsyncSemaphore(node.client, "a", 2, ttl=3600).acquire())
    await asyncio.sleep(0.1)
    expired_key = waiter.key
    with monkeypatch.context() as backlog:
        backlog.setattr(type(node.store.machine._store.leases), "due", lambda *_: [])
        node.store.time_ms += 61_000
        await holders[0].release()
        await asyncio.sleep(0.1)
    await holders[1].release()
    assert await acquiring and await behind and waiter.key != expired_key


@in_virtual_time
async def test_only_the_first_of_two_racing_releases_ends_a_ticket(node):
    lock = AsyncLock(node.client, "a")
    await lock.acquire()
    (ticket,) = lock._tickets.holding()
    assert [await lock._end(ticket), await lock._end(ticket)] == [True, False]
