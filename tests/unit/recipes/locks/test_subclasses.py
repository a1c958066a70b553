"""Subclasses with an `__exit__` of their own."""

import asyncio
import gc
import weakref
from contextlib import ExitStack, suppress
from dataclasses import dataclass

import pytest

from tests.unit.recipes.locks.steps import dependency, keys, lose
from tests.unit.recipes.virtual_node import in_virtual_time
from zraft import InvalidRequest
from zraft.recipes import AsyncLock, AsyncSemaphore, Lock, Semaphore


class Releases:
    def __exit__(self, *_):
        self.seen = [self.lost]
        with suppress(InvalidRequest):
            self.release()
        self.seen.append(self.lost)


class Own(Lock):
    __exit__ = Releases.__exit__


class Mixed(Releases, Lock):
    pass


class Derived(Own):
    pass


class Chained(Own):
    def __exit__(self, *error):
        return super().__exit__(*error)


class OwnSemaphore(Releases, Semaphore):
    pass


@dataclass(init=False, eq=False, slots=True)
class Recreated(Own):
    pass


class Enters(Own):
    def __enter__(self):
        return super().__enter__()


def use(lock):
    with lock:
        return weakref.ref(lock.acquisition)


@pytest.mark.parametrize("kind", [Own, Mixed, Derived, Chained, Recreated, Enters])
def test_a_normal_block_leaves_nothing_behind_and_reports_no_loss(client, on, kind):
    lock = kind(client, "a")
    used = [*(on(thread, use, lock) for thread in range(3)), use(lock)]
    assert (lock.seen, lock.lost) == ([False, False], False)
    gc.collect()
    assert [each() for each in used] == [None] * 4


def test_a_loss_is_reported_during_and_after_the_exit(client):
    with Own(client, "a") as lock:
        lose(client, lock)
    assert lock.seen == [True, True] and "deleted" in lock.lost_reason


def test_a_loss_is_not_reported_if_the_block_has_acquired_again(client):
    with Own(client, "a") as lock:
        lose(client, lock)
        lock.acquire()
    assert (lock.seen, lock.lost, keys(client)) == ([False, False], False, set())


def test_an_exit_sees_the_release_of_another_thread_and_leaves_the_successor_alone(client, on):
    with Own(client, "a") as lock:
        on(0, lock.release)
        on(0, lock.acquire)
    assert lock.seen == [True, True] and len(keys(client)) == 1


def test_a_chain_of_overrides_ends_only_one_block(client, on):
    lock = Chained(client, "a")
    on(0, lock.__enter__)
    lock.release()
    use(lock)
    assert on(0, lambda: lock.lost)


def test_a_dependency_ends_its_own_block_in_another_thread(client, on):
    semaphore = OwnSemaphore(client, "a", 2)
    first, second = dependency(semaphore), dependency(semaphore)
    kept = on(0, next, first)
    on(1, next, second)
    on(0, next, second, None)
    assert keys(client) == {kept.key} and [each.ticket.acquisition for each in semaphore._tickets._blocks[:]] == [kept]
    first.close()


def test_overlapping_exits_in_other_threads_each_end_a_block(client, on):
    class Overlapping(Semaphore):
        def __exit__(self, *_):
            self.release()
            if threads:
                on(threads.pop(), self.__exit__)

    semaphore, threads = Overlapping(client, "a", 2), [2]
    on(0, semaphore.__enter__)
    on(1, semaphore.__enter__)
    semaphore.__exit__()
    assert (keys(client), semaphore._tickets._blocks) == (set(), [])


def test_an_exit_that_raises_or_keeps_the_lock_ends_its_block_with_the_release(client, on):
    class Keeps(Lock):
        def __exit__(self, *_):
            raise KeyError

    with pytest.raises(KeyError), Keeps(client, "a") as lock:
        pass
    on(0, lock.release)
    assert (lock.lost, lock._tickets._blocks) == (False, [])


def test_the_inner_blocks_of_a_reentrant_subclass_end_at_once(client):
    class Reentrant(Lock):
        def acquire(self):
            return self.token or super().acquire()

        def __exit__(self, *_):
            return True

    with Reentrant(client, "a") as lock:
        with lock:
            raise KeyError
        blocks = len(lock._tickets._blocks)
    assert blocks == 1


def test_an_entry_that_opens_no_block_does_not_end_the_outer_one(client, on):
    class Reentrant(Lock):
        depth = 0

        def __enter__(self):
            self.depth += 1
            return super().__enter__() if self.depth == 1 else self

        def __exit__(self, *error):
            self.depth -= 1
            return None if self.depth else super().__exit__(*error)

    with pytest.raises(InvalidRequest, match="nothing to release"), Reentrant(client, "a") as lock:
        with lock:
            on(0, lock.release)
            on(0, lock.acquire)
        is_lost = lock.lost
    assert is_lost and len(keys(client)) == 1


def test_an_exit_needs_no_block_and_no_initialized_lock(client):
    class Double(Lock):
        def __init__(self):
            pass

        def __exit__(self, exc_type, exc=None, traceback=None):
            return exc_type

    with ExitStack() as stack:
        stack.push(Own(client, "a")).acquire()
    assert not keys(client) and Double().__exit__(exc_type=KeyError) is KeyError


def test_the_method_resolution_order_is_kept(client):
    class Suppresses(Own):
        def __exit__(self, *error):
            return not super().__exit__(*error)

    class Both(Derived, Suppresses):
        pass

    with Both(client, "a"):
        raise KeyError
    assert not keys(client)


@in_virtual_time
async def test_an_asynchronous_exit_ends_its_block(node):
    class AsyncOwn(AsyncLock):
        async def __aexit__(self, *_):
            await self.release()

    async with AsyncOwn(node.client, "a") as lock:
        pass
    assert (lock.lost, lock._tickets._blocks) == (False, [])


@in_virtual_time
async def test_the_inherited_exit_may_run_later_in_another_task(node):
    class Lazy(AsyncSemaphore):
        async def __aexit__(self, *error):
            self.release_task = asyncio.create_task(super().__aexit__(*error))

    semaphore = Lazy(node.client, "a", 2)
    await asyncio.create_task(semaphore.__aenter__())
    kept = await node.client.range("a/")
    async with semaphore:
        pass
    await semaphore.release_task
    assert list(await node.client.range("a/")) == list(kept)


@pytest.mark.parametrize("suppresses", [False, True])
@in_virtual_time
async def test_an_asynchronous_exit_decides_whether_an_exception_propagates(node, suppresses):
    class Deciding(AsyncLock):
        async def __aexit__(self, kind, *_):
            await self.release()
            return suppresses and kind is KeyError

    async def fail():
        async with Deciding(node.client, "a"):
            raise error

    error = KeyError()
    assert await asyncio.gather(fail(), return_exceptions=True) == [None if suppresses else error]


def test_an_enter_that_cleans_up_with_exit_ends_no_other_block(client, on):
    class Slot(Semaphore):
        def __enter__(self, fails=False):
            super().__enter__()
            if fails:
                self.__exit__(None, None, None)
                raise OSError
            return self.key

        def __exit__(self, *error):
            with suppress(InvalidRequest):
                super().__exit__(*error)

    with (slot := Slot(client, "a", 3)):
        with pytest.raises(OSError):
            on(0, slot.__enter__, True)
        kept = on(1, slot.__enter__)
        slot.release()
    assert keys(client) == {kept}


@pytest.mark.parametrize("method", ["__enter__", "__exit__"])
def test_an_override_can_raise_a_frozen_exception(client, method):
    @dataclass(frozen=True)
    class Busy(Exception):
        pass

    def fail(*_):
        raise Busy

    with pytest.raises(Busy), type("Failing", (Own,), {method: fail})(client, "a"):
        pass


def test_an_exit_in_a_thread_without_a_permit_releases_the_oldest(client, on):
    class Slots(OwnSemaphore):
        def __enter__(self):
            self.acquire()

    slots = Slots(client, "a", 2)
    first, second = dependency(slots), dependency(slots)
    on(0, next, first)
    permit = on(1, next, second)
    on(2, next, first, None)
    remaining = keys(client)
    on(2, next, second, None)
    assert (remaining, keys(client)) == ({permit.key}, set())
