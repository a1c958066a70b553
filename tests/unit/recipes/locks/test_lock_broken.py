"""A loss is never silent: the release raises unless the program already knows of it."""

import asyncio
from contextlib import contextmanager, suppress

import pytest

from tests.unit.eventually import eventually
from tests.unit.recipes.locks.steps import dependency, keys
from tests.unit.recipes.virtual_node import in_virtual_time
from zraft import LockBroken, LockLost
from zraft.recipes import (
    AsyncElection,
    AsyncLock,
    AsyncParty,
    AsyncReadWriteLock,
    AsyncSemaphore,
    Election,
    Lock,
    Semaphore,
)

FROZEN_SECONDS = 16


async def with_block(lock, work):
    async with lock:
        await work()


async def by_hand(lock, work):
    await lock.acquire()
    try:
        await work()
    finally:
        await lock.release()


async def campaigning(election, work):
    await election.campaign()
    try:
        await work()
    finally:
        await election.resign()


HOLDS = {
    "with": (AsyncLock, with_block),
    "release": (AsyncLock, by_hand),
    "semaphore": (lambda client, name, **options: AsyncSemaphore(client, name, 2, **options), with_block),
    "reader": (lambda client, name, **options: AsyncReadWriteLock(client, name, **options).reader(), with_block),
    "run": (AsyncElection, AsyncElection.run),
    "resign": (AsyncElection, campaigning),
}
holds = pytest.mark.parametrize(("create", "hold"), HOLDS.values(), ids=HOLDS)


@holds
@pytest.mark.parametrize("cause", ["frozen", "deleted", "revoked last", "deleted last", "overwritten last"])
@in_virtual_time
async def test_an_unnoticed_loss_raises_and_the_acquisition_ends(node, create, hold, cause):
    async def work():
        if cause == "frozen":
            return node.block(FROZEN_SECONDS)
        if cause == "deleted":
            await node.client.delete(lock.key)
            return await asyncio.sleep(1)
        if cause == "revoked last":
            return await node.client.revoke_lease((await node.client.get_entry(lock.key)).lease)
        await (node.client.delete(lock.key) if cause == "deleted last" else node.client.set(lock.key, "other"))

    lock = create(node.client, "a")
    with pytest.raises(LockBroken, match="^lost the .* a, because its lease") as raised:
        await hold(lock, work)
    assert await node.client.leases() == [] or cause in ("frozen", "deleted")
    assert await node.client.delete_prefix("a/") == (cause == "overwritten last") or cause == "frozen"
    assert not isinstance(raised.value, LockLost)
    await hold(lock, lambda: asyncio.sleep(0))
    assert await node.client.range("a/") == []


@holds
@pytest.mark.parametrize("sign", ["lost", "acquisition", "fence", "on_lost"])
@in_virtual_time
async def test_a_loss_that_the_program_knows_does_not_raise(node, create, hold, sign):
    async def work():
        node.block(FROZEN_SECONDS)
        if sign == "fence":
            await node.client.delete(lock.key)
            with pytest.raises(LockLost):
                await node.client.set("data", "", fence=lock)
        elif sign != "on_lost":
            assert (lock if sign == "lost" else lock.acquisition).lost

    calls = []
    lock = create(node.client, "a", on_lost=(lambda: calls.append(1)) if sign == "on_lost" else None)
    await hold(lock, work)
    await asyncio.sleep(1)
    assert len(calls) == (sign == "on_lost")


@holds
@in_virtual_time
async def test_a_cancellation_is_not_replaced(node, create, hold):
    async def work():
        node.block(FROZEN_SECONDS)
        raise asyncio.CancelledError

    with pytest.raises(asyncio.CancelledError):
        await hold(create(node.client, "a"), work)


@holds
@in_virtual_time
async def test_an_acquisition_after_a_cancellation_reports_its_loss_unless_it_is_canceled_too(node, create, hold):
    async def lose():
        node.block(FROZEN_SECONDS)

    async def lose_and_cancel():
        await lose()
        raise asyncio.CancelledError

    try:
        raise asyncio.CancelledError
    except asyncio.CancelledError:
        with pytest.raises(LockBroken):
            await hold(create(node.client, "a"), lose)
        with pytest.raises(asyncio.CancelledError):
            await hold(create(node.client, "b"), lose_and_cancel)


@in_virtual_time
async def test_a_lease_that_expires_during_the_release_is_no_loss(node):
    async with AsyncLock(node.client, "a", ttl=1) as lock:
        node.is_down = True
        node.store.time_ms += 2000
        asyncio.get_running_loop().call_later(1.1, setattr, node, "is_down", False)
    assert not lock.lost


@pytest.mark.parametrize("create", [AsyncLock, AsyncElection, AsyncParty])
@in_virtual_time
async def test_the_default_ttl_outlasts_the_replacement_of_a_connection(node, create):
    holder = create(node.client, "a")
    await getattr(holder, {AsyncLock: "acquire", AsyncElection: "campaign", AsyncParty: "join"}[create])()
    await asyncio.sleep(4.7)  # just before the first renewal
    node.block(9)
    assert not holder.lost


def revoke(client, lock):
    client.revoke_lease(client.get_entry(lock.key).lease)


@contextmanager
def held(lock):
    lock.acquire()
    try:
        yield lock
    finally:
        lock.release()


@pytest.mark.parametrize("hold", [lambda lock: lock, held], ids=["with", "release"])
def test_a_blocking_lock_raises_too(client, hold):
    with pytest.raises(LockBroken), hold(Lock(client, "a")) as lock:
        revoke(client, lock)


@pytest.mark.parametrize("error", [KeyboardInterrupt, SystemExit, KeyError])
def test_a_release_reports_a_loss_inside_an_except_block(client, error):
    try:
        raise error
    except error:
        with pytest.raises(LockBroken), held(Lock(client, "a")) as lock:
            revoke(client, lock)


def test_a_blocking_election_raises_too(client):
    election = Election(client, "a")
    with pytest.raises(LockBroken, match="leadership of a"):
        election.run(lambda: revoke(client, election))


def test_the_exception_of_a_block_comes_first(client):
    with pytest.raises(KeyError), Lock(client, "a") as lock:
        revoke(client, lock)
        raise KeyError
    assert lock.lost


def test_a_block_that_ends_in_another_context_learns_of_its_loss(client, on, caplog):
    semaphore = Semaphore(client, "a", 2, timeout=60)
    loser, other = dependency(semaphore), dependency(semaphore)
    client.delete(on(0, next, loser).key)
    on(0, next, other)
    eventually(lambda: "lost the permit" in caplog.text)
    with pytest.raises(LockBroken):
        on(1, next, loser)
    with suppress(LockBroken):  # the object cannot tell which of the two has lost
        on(1, next, other, None)
    assert keys(client) == set()
