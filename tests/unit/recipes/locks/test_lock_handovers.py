"""Objects that one thread or task acquires, and others use or release."""

import asyncio
from contextvars import ContextVar, copy_context
from queue import SimpleQueue

import pytest

from tests.unit.recipes.locks.steps import keys, lose
from tests.unit.recipes.virtual_node import in_virtual_time
from zraft import InvalidRequest, LockLost
from zraft.recipes import AsyncLock, AsyncSemaphore, Lock, Semaphore


def test_a_job_that_has_lost_a_shared_lock_can_neither_write_nor_release_the_next_acquisition(client, on):
    lock = Lock(client, "a")
    lock.acquire()
    lose(client, lock)
    assert not lock.acquire(blocking=False)
    with pytest.raises(LockLost):
        on(0, lambda: client.set("data", "stale", fence=lock))
    on(0, lock.release)
    assert lock.acquire(blocking=False) and keys(client) == {lock.key}


@in_virtual_time
async def test_a_scheduler_waits_for_the_task_that_has_lost_its_lock(node):
    async def job():
        await node.client.delete(lock.key)
        await asyncio.sleep(3)
        with pytest.raises(LockLost):
            await node.client.set("data", "stale", fence=lock)
        await lock.release()

    lock = AsyncLock(node.client, "a")
    await lock.acquire()
    running = asyncio.create_task(job())
    await asyncio.sleep(1)
    assert await lock.acquire(timeout=10)
    await running
    await node.client.set("data", "", fence=lock)


@pytest.mark.parametrize("limit", [1, 3])
def test_a_thread_without_a_permit_cannot_borrow_one(client, on, limit):
    with Semaphore(client, "a", limit) as semaphore:
        with pytest.raises(InvalidRequest, match="a is not held by this thread or task: pass it"):
            on(0, lambda: client.set("data", "", fence=semaphore))
        assert on(0, lambda: semaphore.token) == 0 and client.get("data") is None
        permit = semaphore.acquisition
        on(0, lambda: client.set("data", "", fence=permit))
        on(0, copy_context().run, lambda: client.set("data", "", fence=semaphore))


@in_virtual_time
async def test_a_task_that_outlives_its_permit_cannot_borrow_the_next_one(node):
    async def write_late():
        await asyncio.sleep(1)
        await node.client.set("data", "late", fence=semaphore)

    async with AsyncSemaphore(node.client, "a", 2) as semaphore:
        late = asyncio.create_task(write_late())
    async with semaphore:
        with pytest.raises(InvalidRequest, match="not held by this thread or task"):
            await late


def test_a_thread_without_a_permit_cannot_choose_among_blocks(client, on):
    with Semaphore(client, "a", 2, timeout=60) as semaphore, semaphore:
        with pytest.raises(InvalidRequest, match="held by the `with` blocks"):
            on(0, semaphore.release)
        assert len(keys(client)) == 2


def test_a_late_on_lost_cannot_release_the_next_acquisition(client):
    def release_late():
        outcomes.put(None)
        may_release.get(timeout=60)
        with pytest.raises(InvalidRequest, match="nothing to release"):
            lock.release()
        outcomes.put(lock.lost_reason)

    outcomes, may_release = SimpleQueue(), SimpleQueue()
    with Lock(client, "a", on_lost=release_late) as lock:
        client.delete(lock.key)
        outcomes.get(timeout=60)
    lock.acquire()
    may_release.put(None)
    assert "deleted" in outcomes.get(timeout=20) and keys(client) == {lock.key}
    lock.release()


@in_virtual_time
async def test_on_lost_sees_the_lost_permit_and_no_context_of_a_caller(node):
    request, seen = ContextVar("request", default=None), []
    request.set("first")
    semaphore = AsyncSemaphore(node.client, "a", 2, on_lost=lambda: seen.append((semaphore.token, request.get())))
    async with semaphore:
        await asyncio.create_task(semaphore.acquire())
        _, second = await semaphore.holders()
        await node.client.delete(second.key)
        await asyncio.sleep(1)
    assert seen == [(second.token, None)]
