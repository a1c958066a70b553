"""Contenders of different kinds for one name, and members that replace their keys."""

import asyncio
import random

import pytest

from tests.unit.recipes.virtual_node import in_virtual_time
from zraft.recipes import AsyncLock, AsyncParty, AsyncSemaphore, Lock, Semaphore


async def contend(client, value):
    lease = await client.grant_lease(600)
    await client.set(key := f"a/{lease.id:x}", value, lease=lease)
    return key


async def start_waiting(client, limit):
    task = asyncio.create_task(AsyncSemaphore(client, "a", limit).acquire())
    await asyncio.sleep(0.1)
    return task


def test_a_semaphore_waits_for_a_lock(client, other):
    semaphore = Semaphore(other, "a", 3)
    with Lock(client, "a") as lock:
        assert semaphore.locked() and not semaphore.acquire(blocking=False)
        assert [holder.key for holder in semaphore.holders()] == [lock.key]
    with semaphore, Semaphore(client, "a", 3):
        assert len(lock.holders()) == 2 and not semaphore.locked()


@pytest.mark.parametrize("value", ["writer", "reader", "", "10.0.0.7:80", "semaphore x", "semaphore 0"])
@in_virtual_time
async def test_permits_are_granted_together_once_another_kind_has_left(node, value):
    key = await contend(node.client, value)
    waiters = [await start_waiting(node.client, 3) for _ in range(5)]
    assert not any(each.done() for each in waiters) and len(await AsyncLock(node.client, "a").holders()) == 1
    await node.client.delete(key)
    await asyncio.sleep(0.3)
    assert [each.done() for each in waiters] == [True] * 3 + [False] * 2
    for each in waiters:
        each.cancel()
    await asyncio.wait(waiters)


@pytest.mark.parametrize("old", [1, 2])
def test_each_semaphore_applies_its_own_limit(client, old):
    lower, higher = Semaphore(client, "a", old), Semaphore(client, "a", 3)
    assert lower.acquire(blocking=False) and not higher.locked()
    assert [higher.acquire(blocking=False) for _ in range(3)] == [True, True, False]
    assert higher.locked() and not Lock(client, "a").acquire(blocking=False)
    lower.release()
    assert lower.locked() and not lower.acquire(blocking=False)


@pytest.mark.parametrize("seed", range(5))
@in_virtual_time
async def test_a_contender_enters_as_soon_as_its_own_limit_allows(node, seed):
    rng, line = random.Random(seed), []
    for limit in rng.choices([None, 1, 2, 3, 5], [1, 2, 3, 3, 4], k=12):
        lock = AsyncSemaphore(node.client, "a", limit) if limit else AsyncLock(node.client, "a")
        line.append((limit, lock, asyncio.create_task(lock.acquire())))
        await asyncio.sleep(0.05)
    while line:
        limits = [limit for limit, _, _ in line]
        expected = [not ahead or (all(limits[: ahead + 1]) and ahead < limit) for ahead, limit in enumerate(limits)]
        assert [task.done() for _, _, task in line] == expected
        _, lock, task = line.pop(rng.randrange(len(line)))
        await lock.release() if task.done() else task.cancel()
        await asyncio.sleep(0.1)


@pytest.mark.parametrize("limit", [3, 4])
@pytest.mark.parametrize("others", [1, 4])
@in_virtual_time
async def test_a_lock_is_found_among_the_keys_of_a_semaphore(node, others, limit):
    ahead = [await contend(node.client, "semaphore 3") for _ in range(others)]
    lock = await contend(node.client, "writer")
    nearest = await contend(node.client, f"semaphore {limit}")
    waiter = await start_waiting(node.client, 3)
    for key in ahead:
        await node.client.delete(key)
    await asyncio.sleep(6)
    assert not waiter.done()
    await node.client.delete(lock)
    await asyncio.sleep(0.1)
    assert waiter.result() and await node.client.get(nearest)


@pytest.mark.parametrize("loses_responses", [False, True])
@in_virtual_time
async def test_a_member_stays_listed_once_while_it_rejoins(node, loses_responses):
    def record(body):
        result = write(body)
        counts.add(sum(map(len, node.store.machine._store.leases.contenders.by_name.values())))
        return result

    party, counts, write, respond = AsyncParty(node.client, "a", ttl=3), set(), node.store.write, node._respond
    await party.join("me")
    first = party.key
    node.store.write, node.is_down = record, True
    if loses_responses:
        node.is_down, node._respond = False, lambda *_: None
    await asyncio.sleep(30)
    assert party.lost and len(party.acquisition._replaced) <= 2
    node.is_down, node._respond = False, respond
    await asyncio.sleep(10)
    assert counts == {1} and await party.members() == [(party.key, b"me")] and party.key != first
