"""Which waits are refused, and which permit the end of a block releases, with threads and pools of threads."""

import asyncio
import signal
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, contextmanager
from math import inf

import pytest

from tests.unit.recipes.locks.steps import dependency, keys, lose
from tests.unit.recipes.virtual_node import in_virtual_time
from zraft import InvalidRequest, LockBroken, LockLost, LockTimeout
from zraft.recipes import AsyncSemaphore, Election, Lock, ReadWriteLock, Semaphore
from zraft.recipes.locks.acquisition import Acquisition
from zraft.recipes.waiting import Deadline

# ---- re-entry ----------------------------------------------------------------------------------------------------


@pytest.mark.parametrize("is_shared", [False, True])
def test_only_a_wait_without_a_limit_is_refused(client, is_shared):
    with Lock(client, "a") as holder:
        lock = holder if is_shared else Lock(client, "a")
        assert [lock.acquire(blocking=False), lock.acquire(-0.5), lock.acquire(0.01)] == [False] * 3
        for timeout in (None, True, inf):
            with pytest.raises(InvalidRequest, match="releases it, pass a timeout$"):
                lock.acquire(timeout)
        assert keys(client) == {holder.key}
    assert getattr(client, "_root_client", client)._contenders == {}


def test_a_hold_counts_after_its_object_is_dropped_and_in_a_namespace(client):
    Lock(client, "app/a").acquire()
    with pytest.raises(InvalidRequest, match="would deadlock"):
        Lock(client.namespace("app/"), "a").acquire()


def test_a_signal_handler_cannot_wait_behind_the_wait_that_it_interrupts(client, other, monkeypatch):
    monkeypatch.setattr(Acquisition, "_wait_for_change", lambda *_: signal.raise_signal(signal.SIGUSR1))
    before = signal.signal(signal.SIGUSR1, lambda *_: Lock(client, "a").acquire())
    try:
        with Lock(other, "a"), pytest.raises(InvalidRequest, match="would deadlock"):
            Lock(client, "a").acquire()
    finally:
        signal.signal(signal.SIGUSR1, before)


def test_a_new_election_leads_after_each_loss(client):
    for _ in range(2):
        election = Election(client, "a")
        assert election.campaign() and election.is_leader
        lose(client, election)
    assert [len(group) for group in getattr(client, "_root_client", client)._contenders.values()] == [1]


async def enter_in_a_task(lock):
    async def enter():
        with lock:
            return lock.token

    return await asyncio.create_task(enter())


async def test_a_blocking_lock_cannot_wait_for_another_task_of_its_thread(client):
    with Lock(client, "a"), pytest.raises(InvalidRequest, match="use AsyncClient"):
        await enter_in_a_task(Lock(client, "a"))


async def test_a_lost_hold_counts_only_while_it_fills_the_object(client):
    with Lock(client, "a") as lock, Semaphore(client, "b", 2) as semaphore:
        lose(client, lock)
        lose(client, semaphore)
        assert await enter_in_a_task(Lock(client, "a")) and await enter_in_a_task(semaphore)
        with pytest.raises(InvalidRequest, match="has not been released"):
            await enter_in_a_task(lock)


@pytest.mark.parametrize("is_shared", [False, True])
async def test_readers_in_tasks_of_one_thread_share_unless_a_writer_is_between_them(client, other, is_shared):
    lock = ReadWriteLock(client, "a")
    with lock.reader() as first, other.lease(60) as lease:
        second = first if is_shared else lock.reader()
        assert await enter_in_a_task(second) > first.token
        with pytest.raises(InvalidRequest, match="would deadlock"):
            second.acquire()
        other.set(f"a/{lease.id:x}", "writer", lease=lease)
        with pytest.raises(InvalidRequest, match="would deadlock"):
            await enter_in_a_task(second)
        assert len(keys(client)) == 2


def test_one_thread_hands_several_permits_to_background_jobs(client, on):
    semaphore = Semaphore(client, "a", 3)
    assert [semaphore.acquire(blocking=False) for _ in range(4)] == [True, True, True, False]
    for thread in range(3):
        on(thread, semaphore.release)
        assert len(keys(client)) == 2 - thread


# ---- the lost acquisition of another thread ----------------------------------------------------------------------


def test_a_campaign_waits_until_another_thread_has_resigned_its_lost_acquisition(client, on):
    election = Election(client, "a")
    election.campaign()
    lose(client, election)
    assert not on(0, election.campaign, b"", 0.1) and not election.is_leader
    with pytest.raises(LockLost):
        client.set("data", "stale", fence=election)
    election.resign()
    assert on(0, election.campaign)


def test_a_campaign_ends_the_lost_acquisition_of_a_thread_that_has_ended(client):
    election = Election(client, "a")
    with ThreadPoolExecutor(1) as pool:
        pool.submit(election.campaign).result()
    lose(client, election)
    assert election.campaign(timeout=30) and election.is_leader


def test_a_waiter_outlasts_a_thread_that_keeps_its_lost_acquisition(client, on, monkeypatch):
    monkeypatch.setattr("zraft.recipes.locks.tickets.Deadline", lambda ttl: Deadline(0))
    lock = Lock(client, "a")
    lock.acquire()
    lose(client, lock)
    assert not on(0, lock.acquire, 0.1)
    with pytest.raises(InvalidRequest, match="has not been released"):
        lock.acquire(0.1)
    lock.release()
    assert on(0, lock.acquire)


# ---- the end of a block ------------------------------------------------------------------------------------------


@pytest.mark.parametrize("ends", [(2, 0, 0), (1, 1, 0), (0, 2, 1)])
def test_dependencies_that_share_a_semaphore_keep_its_permits_until_all_have_ended(client, on, ends):
    semaphore = Semaphore(client, "a", 3, timeout=60)
    requests = [dependency(semaphore) for _ in range(3)]
    held = [on(thread, next, request).key for thread, request in zip((0, 1, 0), requests, strict=True)]
    for number, thread in enumerate(ends):
        on(thread, next, requests[number], None)
        assert keys(client) == (set(held) if number < 2 else set())


@pytest.mark.parametrize("thread", [0, 1])
def test_a_released_dependency_leaves_the_next_one_alone(client, on, thread):
    lock = Lock(client, "a")
    first, second = dependency(lock), dependency(lock)
    on(0, next, first)
    on(2, lock.release)
    holder = on(0, next, second)
    on(thread, next, first, None)
    assert keys(client) == {holder.key}
    with pytest.raises(InvalidRequest, match="nothing to release"):
        on(2, next, second)
    assert keys(client) == set()


@pytest.mark.parametrize("is_first", [False, True])
def test_a_block_releases_its_own_permit_at_once_beside_ends_in_other_contexts(client, on, is_first):
    semaphore = Semaphore(client, "a", 3, timeout=60)
    ended, running = dependency(semaphore), dependency(semaphore)
    with ExitStack() as stack:
        if is_first:
            stack.enter_context(semaphore)
        held = {on(0, next, ended).key, on(0, next, running).key}
        if not is_first:
            stack.enter_context(semaphore)
        on(1, next, ended, None)
    assert keys(client) == held
    on(1, next, running, None)
    assert keys(client) == set()


def test_ends_that_overlap_release_every_permit(client, on):
    class Overlapping(Semaphore):
        def release(self):
            if threads:
                on(threads.pop(), self.__exit__)
            super().release()

    threads, semaphore = [0], Overlapping(client, "a", 2)
    on(0, semaphore.__enter__)
    with semaphore:
        pass
    assert keys(client) == set()


def test_the_next_request_of_a_thread_waits_for_one_that_lost_the_shared_lock(client, on):
    lock = Lock(client, "a", timeout=0)
    first = dependency(lock)
    lose(client, on(0, next, first))
    with pytest.raises(LockTimeout):
        on(0, next, dependency(lock))
    on(1, next, first, None)


@pytest.mark.parametrize("wrap", [lambda lock: lock, contextmanager(dependency)], ids=["plain", "wrapped"])
@pytest.mark.parametrize("is_lost", [False, True])
def test_a_block_releases_what_it_has_acquired_again(client, wrap, is_lost):
    lock = Lock(client, "a")
    with wrap(lock):
        if is_lost:
            lose(client, lock)
        lock.release()
        lock.acquire()
    assert keys(client) == set() and not lock.lost


def test_a_dependency_releases_what_the_thread_that_ends_it_has_acquired_again(client, on):
    request = dependency(lock := Lock(client, "a"))
    on(0, next, request)
    lock.release()
    lock.acquire()
    assert list(request) == [] and keys(client) == set()


def test_a_released_block_leaves_an_earlier_permit_alone(client, on):
    semaphore = Semaphore(client, "a", 2, timeout=60)
    on(0, semaphore.acquire)
    earlier = keys(client)

    def block():
        with pytest.raises(InvalidRequest, match="nothing to release"), semaphore:
            semaphore.release()

    on(0, block)
    assert keys(client) == earlier


def test_a_block_and_a_bare_permit_of_one_thread_stay_apart(client):
    semaphore = Semaphore(client, "a", 3, timeout=60)
    with semaphore:
        semaphore.acquire(60)
        bare = semaphore.key
    assert keys(client) == {bare}


def test_a_pushed_permit_does_not_end_the_block_of_another_thread(client, on):
    semaphore = Semaphore(client, "a", 2)
    others = on(0, semaphore.__enter__).key
    with ExitStack() as stack:
        semaphore.acquire()
        stack.push(semaphore)
    assert keys(client) == {others}


# ---- subclasses --------------------------------------------------------------------------------------------------


@pytest.mark.parametrize("calls_inherited", [True, False])
def test_a_subclass_can_replace_the_end_of_a_block(client, calls_inherited):
    class Suppressing:
        def __exit__(self, *error):
            super().__exit__(*error) if calls_inherited else self.release()
            return True

    class Own(Suppressing, Lock):
        pass

    lock = Own(client, "a")
    for _ in range(2):
        with lock:
            raise KeyError
        assert keys(client) == set() and not lock.lost and not lock._tickets._open


@pytest.mark.parametrize("calls_inherited", [True, False])
@in_virtual_time
async def test_a_subclass_can_handle_a_loss_at_the_end_of_each_block(node, calls_inherited):
    class Own(AsyncSemaphore):
        async def __aexit__(self, *error):
            try:
                await (super().__aexit__(*error) if calls_inherited else self.release())
            except LockBroken:
                losers.append(asyncio.current_task())

    async def work(loses):
        async with semaphore:
            await (node.client.delete(semaphore.key) if loses else asyncio.sleep(1))

    semaphore, losers = Own(node.client, "a", 2), []
    tasks = [asyncio.create_task(work(loses)) for loses in (False, True, False)]
    await asyncio.gather(*tasks)
    assert losers == [tasks[1]] and await node.client.range("a/") == [] and not semaphore._tickets._open


def test_a_subclass_can_be_reentrant(client):
    class Reentrant(Lock):
        depth = 0

        def acquire(self):
            self.depth += 1
            return self.depth > 1 or super().acquire()

        def release(self):
            assert self.token and not self.lost
            self.depth -= 1
            if not self.depth:
                super().release()

    with Reentrant(client, "a") as lock:
        with lock:
            pass
        assert keys(client) == {lock.key}
    assert keys(client) == set()


def test_a_timeout_works_if_the_acquire_of_a_subclass_returns_nothing(client):
    class Logged(Lock):
        def acquire(self, **options):
            calls.append(options)
            super().acquire(**options)

    calls = []
    with Logged(client, "a", timeout=0) as lock, pytest.raises(LockTimeout), lock:
        pass
    assert calls == [{"timeout": 0}] * 2 and keys(client) == set()
