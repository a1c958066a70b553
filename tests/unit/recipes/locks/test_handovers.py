"""The warning about an object that one thread or task acquires, and others release."""

import asyncio
import threading

import pytest

from tests.unit.recipes.locks.steps import dependency, lose
from tests.unit.recipes.virtual_node import in_virtual_time
from zraft.recipes import AsyncLock, Election, Lock, Semaphore


def warnings(caplog):
    found = [record for record in caplog.record_tuples if "one object for each job" in record[2]]
    assert all(record[:2] == ("zraft.client", 30) and record[2].startswith("a is") for record in found)
    return len(found)


@pytest.mark.parametrize("make", [Lock, lambda *arguments: Semaphore(*arguments, 3)], ids=["lock", "semaphore"])
def test_each_object_warns_once_when_it_is_acquired_again(client, on, caplog, make):
    counts = []
    for lock in (make(client, "a"), make(client, "a")):
        for _ in range(3):
            lock.acquire()
            on(0, lock.release)
            counts.append(warnings(caplog))
    assert counts == [0, 1, 1, 1, 2, 2]


def test_a_thread_that_has_ended_counts(client, caplog):
    lock = Lock(client, "a")
    (thread := threading.Thread(target=lock.acquire)).start()
    thread.join()
    lock.release()
    assert lock.acquire() and warnings(caplog) == 1


@pytest.mark.parametrize("was_taken", [False, True])
def test_the_release_of_a_replacement_warns_at_once(client, other, on, caplog, was_taken):
    lock = Lock(client, "a")
    lock.acquire()
    lose(client, lock)
    if was_taken:
        with Lock(other, "a"):
            assert not lock.acquire(blocking=False)
    assert lock.acquire() and warnings(caplog) == 0
    on(0, lock.release)
    assert warnings(caplog) == 1


def test_ordinary_releases_do_not_warn(client, on, caplog):
    lock = Lock(client, "a")
    on(0, next, request := dependency(lock))
    on(1, next, request, None)
    lock.acquire()
    lose(client, lock)
    on(0, lock.release)  # as `on_lost` may
    lock.acquire()
    lose(client, lock)
    lock.acquire()
    lock.release()
    lock.acquire()
    on(0, lock.release)  # as at a shutdown
    assert warnings(caplog) == 0


def test_an_election_does_not_warn(client, on, caplog):
    election = Election(client, "a")
    for _ in range(2):
        election.campaign()
        on(0, election.resign)
    assert warnings(caplog) == 0


@in_virtual_time
async def test_a_scheduler_that_was_already_waiting_is_warned(node, caplog):
    lock = AsyncLock(node.client, "a")
    await lock.acquire()
    job = asyncio.create_task(lock.release())
    assert await lock.acquire(timeout=10) and warnings(caplog) == 1
    await job


@in_virtual_time
async def test_a_task_that_has_ended_counts_only_if_it_replaced_a_lost_turn(node, caplog):
    lock = AsyncLock(node.client, "a")
    await asyncio.create_task(lock.acquire())
    await lock.release()
    await asyncio.create_task(lock.acquire())
    await node.client.delete(lock.key)
    await asyncio.sleep(1)
    assert await asyncio.create_task(lock.acquire()) and warnings(caplog) == 0
    await lock.release()
    assert warnings(caplog) == 1


@in_virtual_time
async def test_on_lost_can_acquire_again_for_a_holder_whose_acquiring_task_has_ended(node):
    """Before Python 3.12, `asyncio.wait_for` acquires in such a task."""
    again = []
    lock = AsyncLock(
        node.client, "a", ttl=1, on_lost=lambda: again.append(asyncio.create_task(lock.acquire(timeout=5)))
    )
    await asyncio.create_task(lock.acquire())
    for _ in range(5):
        await node.client.set("k", "v", fence=lock)
        await asyncio.sleep(0.1)
    node.is_down = True
    await asyncio.sleep(1.5)
    node.is_down = False
    assert await again[0]
    await lock.release()
