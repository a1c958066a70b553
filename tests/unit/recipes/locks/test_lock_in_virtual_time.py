"""Locks, elections and parties against simulated nodes: ownership, losses, outages and the cost of contention."""

import asyncio
import time
from contextlib import contextmanager
from datetime import timedelta
from functools import wraps
from math import inf

import pytest

from tests.leaks import without_task_leaks
from tests.sampling import sampled
from zraft import InvalidRequest, LockBroken, LockLost, PermissionDenied, QuotaExceeded, ZraftError
from zraft.recipes import AsyncElection, AsyncLock, AsyncParty, AsyncReadWriteLock, AsyncSemaphore
from zraft.recipes.locks.tickets import Ticket
from zraft.sim.cluster import SimCluster
from zraft.sim.options import Options
from zraft.sim.transcript import Trace
from zraft.sim.workloads.event_loop import recipes_in_virtual_time
from zraft.sim.workloads.programs import Program

pytestmark = pytest.mark.slow

KINDS = {
    "lock": lambda client, **options: AsyncLock(client, "a", **options),
    "semaphore": lambda client, **options: AsyncSemaphore(client, "a", 2, **options),
    "reader": lambda client, **options: AsyncReadWriteLock(client, "a", **options).reader(),
}


class World:
    """A cluster without faults, and the program in which a test runs."""

    def __init__(self):
        options = Options(clients=0, spares=0, faults=("kill-actor",), fault_interval_ms=1_000_000_000)
        self.cluster = SimCluster(1, options, Trace())
        self.cluster.begin()
        self.cluster.advance(1_000_000)

    def run(self, main):
        cluster = self.cluster
        self.program = cluster.coordination.programs["p1"] = Program(cluster.shared, cluster.network, "p1", main)
        self.client = self.program.client
        while not self.program.task.done():
            assert self.program.loop.time() < 60, "the test hangs"
            cluster.advance(50_000)
        self.program.task.result()

    @contextmanager
    def outage(self):
        for node in self.cluster.shared.names:
            self.cluster.network.cut_link("p1", node, hold=False)
            self.cluster.network.cut_link(node, "p1", hold=False)
        yield
        self.cluster.network.heal()


@pytest.fixture
def world():
    with recipes_in_virtual_time():
        world = World()
        yield world
        world.cluster.coordination.end()


def simulated(test):
    @wraps(test)
    def run(world, **arguments):
        world.run(lambda _: without_task_leaks(test(world, **arguments)))

    return run


async def started(coroutine):
    """Start a task, and let it run until it waits."""
    task = asyncio.Task(coroutine)
    await asyncio.sleep(0.5)
    return task


async def break_lock(client, lock):
    await client.delete(lock.key)
    await asyncio.sleep(0.2)


# ---- ownership ---------------------------------------------------------------------------------------------------


@pytest.mark.parametrize(("kind", "limit"), [("lock", 1), ("semaphore", 2), ("reader", 6)])
@simulated
async def test_tasks_share_an_object_and_each_has_its_own_token(world, kind, limit):
    lock, inside, counts = KINDS[kind](world.client), set(), []

    async def work():
        async with lock:
            inside.add(lock.token)
            await asyncio.sleep(0.3)
            counts.append(len(inside))
            inside.remove(lock.token)

    await asyncio.gather(*(asyncio.Task(work()) for _ in range(6)))
    assert max(counts) == limit
    assert await world.client.leases() == []


@pytest.mark.parametrize("wrap", [lambda call: call, asyncio.Task], ids=["directly", "in another task"])
@simulated
async def test_the_next_task_waits_for_a_holder_that_lost_the_lock(world, wrap):
    lock, go = AsyncLock(world.client, "a"), asyncio.Event()

    async def arrive_after_the_loss():
        await go.wait()
        return await lock.acquire()

    second = asyncio.Task(arrive_after_the_loss())
    await wrap(lock.acquire())
    first = lock.acquisition
    await break_lock(world.client, lock)
    go.set()
    await asyncio.sleep(2)
    assert not second.done()
    with pytest.raises(LockLost):
        await asyncio.Task(world.client.set("data", "stale", fence=lock))
    await lock.release()
    assert await second and lock.token > first.token
    with pytest.raises(LockLost):
        await world.client.set("data", "stale", fence=first)


@pytest.mark.parametrize("wrap", [lambda call: call, asyncio.Task], ids=["directly", "in another task"])
@simulated
async def test_the_holder_must_release_a_lost_lock_before_it_acquires_again(world, wrap):
    lock = AsyncLock(world.client, "a", ttl=2)
    await wrap(lock.acquire())
    await break_lock(world.client, lock)
    with pytest.raises(InvalidRequest, match="was lost, but has not been released"):
        await wrap(lock.acquire())
    assert lock.lost
    await lock.release()
    assert await wrap(lock.acquire()) and not lock.lost


@simulated
async def test_a_lost_permit_affects_only_its_holder_and_its_child_tasks(world):
    client = world.client
    semaphore = AsyncSemaphore(client, "a", 2)

    async def work(loses):
        async with semaphore:
            if loses:
                await break_lock(client, semaphore)
            await asyncio.sleep(2)
            assert semaphore.lost == loses
            return await asyncio.Task(client.set("data", "", fence=semaphore))

    keeper, loser = await started(work(False)), await started(work(True))
    with pytest.raises(InvalidRequest, match="not held by this thread or task"):
        await client.set("data", "", fence=semaphore)
    assert await keeper
    with pytest.raises(LockLost):
        await loser


@simulated
async def test_a_block_whose_lock_was_released_for_it_leaves_the_next_holder_alone(world):
    lock = AsyncLock(world.client, "a")
    with pytest.raises(InvalidRequest, match="nothing to release"):
        async with lock:
            await asyncio.Task(lock.release())
            assert await asyncio.Task(lock.acquire())
            assert lock.token == 0
    assert len(await world.client.range("a/")) == 1


@simulated
async def test_a_helper_does_not_release_the_lost_permit_of_a_block_instead_of_its_own(world):
    semaphore = AsyncSemaphore(world.client, "a", 2)

    async def lose():
        async with semaphore:
            await break_lock(world.client, semaphore)
            await asyncio.sleep(2)
            assert semaphore.lost

    loser = await started(lose())
    await asyncio.Task(semaphore.acquire())
    await semaphore.release()
    assert await world.client.range("a/") == []
    await loser


@simulated
async def test_a_block_still_sees_its_loss_after_a_helper_has_released_for_it(world):
    lock = AsyncLock(world.client, "a")
    with pytest.raises(InvalidRequest, match="nothing to release"):
        async with lock:
            await break_lock(world.client, lock)
            with pytest.raises(LockBroken):
                await asyncio.Task(lock.release())
            seen = lock.lost
    assert seen and lock.lost


@pytest.mark.parametrize("kind", KINDS)
@simulated
async def test_reentry_raises_and_keeps_the_lock(world, kind):
    async with KINDS[kind](world.client) as lock:
        with pytest.raises(InvalidRequest, match="would deadlock"):
            await lock.acquire()
        await world.client.set("data", "", fence=lock)


@simulated
async def test_cancelled_waiters_do_not_block_the_others(world):
    lock = AsyncLock(world.client, "a")
    async with AsyncLock(world.client, "a"):
        in_cluster, in_process, last = [await started(lock.acquire()) for _ in range(3)]
        in_process.cancel()
        in_cluster.cancel()
    assert await last
    assert len(await world.client.leases()) == 1


@pytest.mark.parametrize("is_shared", [False, True])
@simulated
async def test_blocking_and_timeouts(world, is_shared):
    async with AsyncLock(world.client, "a") as holder:
        lock = holder if is_shared else AsyncLock(world.client, "a", ttl=timedelta(seconds=5))
        for call in (lock.acquire(blocking=False), lock.acquire(False), lock.acquire(0), lock.acquire(-0.5)):
            assert (await started(call)).result() is False
        for timeout in (1, timedelta(seconds=1)):
            waiter = await started(lock.acquire(timeout))
            assert not waiter.done() and not await waiter
        waiter = await started(lock.acquire(True))
        await asyncio.sleep(3)
    assert await waiter


@pytest.mark.parametrize("value", sampled(["", "writer", "10.0.0.7:80"], every=2))
@simulated
async def test_readers_wait_for_every_other_kind_of_holder(world, value):
    async with await world.client.lease(10) as lease:
        await world.client.set(f"a/{lease.id:x}", value, lease=lease)
        readers = [await started(KINDS["reader"](world.client).acquire()) for _ in range(2)]
        assert not any(reader.done() for reader in readers)
    assert await asyncio.gather(*readers) == [True, True]


# ---- losses and outages ------------------------------------------------------------------------------------------


@pytest.mark.parametrize("kind", sampled(KINDS, every=3))
@pytest.mark.parametrize("cause", ["deleted", "revoked", "overwritten"])
@simulated
async def test_a_holder_learns_of_a_loss_long_before_its_next_renewal(world, kind, cause):
    client, calls = world.client, []
    async with KINDS[kind](client, ttl=600, on_lost=lambda: calls.append(1)) as lock:
        assert lock.lost_reason is None
        assert time.monotonic() + 599 < lock.valid_until < time.monotonic() + 600, "whatever the clock of the loop"
        if cause == "revoked":
            await client.revoke_lease((await client.leases())[0])
        else:
            await (client.delete_prefix("a") if cause == "deleted" else client.set(lock.key, "mine"))
        await asyncio.sleep(0.2)
        assert lock.lost and cause in lock.lost_reason and lock.valid_until == -inf
        with pytest.raises(LockLost):
            await client.set("data", "stale", fence=lock)
    assert calls == [1]


@simulated
async def test_a_new_value_neither_causes_nor_hides_a_loss(world):
    client = world.client
    election = AsyncElection(client, "a", ttl=600)
    await election.campaign("starting")
    await client.set(election.key, "ready", lease=(await client.leases())[0])
    await asyncio.sleep(6)
    assert not election.lost
    await break_lock(client, election)
    assert election.lost


@simulated
async def test_a_waiter_whose_key_is_deleted_lines_up_again(world):
    calls = []
    lock = AsyncLock(world.client, "a", on_lost=lambda: calls.append(1))
    async with AsyncLock(world.client, "a"):
        waiter = await started(lock.acquire())
        await break_lock(world.client, lock)
        await asyncio.sleep(2)
        assert not waiter.done() and len(await world.client.range("a/")) == 2
    assert await waiter
    await lock.release()
    await asyncio.sleep(0.2)
    assert calls == []


@pytest.mark.thorough
@pytest.mark.parametrize("kind", sampled(KINDS, every=3))
@simulated
async def test_a_waiter_takes_over_after_a_long_outage(world, kind):
    holders = [AsyncSemaphore(world.client, "a", 2, ttl=2) for _ in range(2)]
    for holder in holders:
        await holder.acquire()
    lock = KINDS[kind](world.client, ttl=2)
    waiter = await started(lock.acquire())
    with world.outage():
        await asyncio.sleep(15)
        assert not waiter.done() and "renewed in time" in holders[0].lost_reason
    assert await waiter
    assert [holder.key for holder in await lock.holders()] == [lock.key]


@simulated
async def test_only_waits_with_a_timeout_fail_when_they_start_during_an_outage(world):
    election, party = AsyncElection(world.client, "a"), AsyncParty(world.client, "b")
    with world.outage():
        waits = [asyncio.Task(call) for call in (anext(election.observe()), election.campaign("me"), party.join())]
        with pytest.raises(ZraftError):
            await AsyncLock(world.client, "c").acquire(4)
        with pytest.raises(ZraftError):
            await AsyncParty(world.client, "c").join(timeout=4)
    leader, is_leader, _ = await asyncio.gather(*waits)
    assert leader.value == b"me" and is_leader and len(await party.members()) == 1


@pytest.mark.parametrize("how", sampled(["release", "cancelled release", "cancelled wait", "timeout"], every=4))
@simulated
async def test_a_key_given_up_during_an_outage_is_deleted_afterwards(world, how):
    holder, waiter = (AsyncLock(world.client, "a", ttl=600) for _ in range(2))
    await holder.acquire()
    task = None if "release" in how else await started(waiter.acquire(2))
    with world.outage():
        task = task or await started(holder.release())
        if "cancelled" in how:
            task.cancel()
        await asyncio.sleep(10)
        assert task.done()
    await asyncio.sleep(4)
    assert [entry.key for entry in await world.client.range("a/")] == ([] if "release" in how else [holder.key])


@simulated
async def test_leaving_a_party_ends_a_join_that_waits_for_the_cluster(world):
    party = AsyncParty(world.client, "a", ttl=600)
    with world.outage():
        joining = await started(party.join())
        await party.leave()
    await joining
    assert await party.members() == [] and await world.client.leases() == []


@pytest.mark.thorough
@simulated
async def test_members_rejoin_after_every_loss_unless_they_have_left(world):
    stays, leaves = (AsyncParty(world.client, "a", ttl=2) for _ in range(2))
    await stays.join("stays")
    await leaves.join("leaves")
    with world.outage():
        await asyncio.sleep(8)
        assert stays.lost
        await leaves.leave()
    for _ in range(3):
        await asyncio.sleep(3)
        assert await stays.members() == [(stays.key, b"stays")] and not stays.lost
        await break_lock(world.client, stays)


@pytest.mark.parametrize("error", sampled([PermissionDenied, QuotaExceeded, ZeroDivisionError], every=2))
@simulated
async def test_members_rejoin_after_a_rejection_unless_they_have_left(world, error):
    async def reject(*_, **__):
        raise error("txn: rejected")

    client = world.client
    stays, leaves = (AsyncParty(client, "a", ttl=600) for _ in range(2))
    await stays.join("stays")
    await leaves.join("leaves")
    client.txn = reject
    for lease in await client.leases():
        await client.revoke_lease(lease.id)
    await asyncio.sleep(5)
    assert stays.lost and await client.leases() == []
    await leaves.leave()
    del client.txn
    await asyncio.sleep(6)
    assert await stays.members() == [(stays.key, b"stays")] and not stays.lost


@pytest.mark.parametrize("delay", sampled([0, 0.002, 0.005, 0.01, 0.02, 1], every=3))
@simulated
async def test_a_manual_rejoin_can_race_with_the_automatic_one(world, delay):
    lost = asyncio.Event()
    party = AsyncParty(world.client, "a", on_lost=lost.set)
    await party.join("first")
    with pytest.raises(InvalidRequest, match="already joined"):
        await party.join("again")
    await world.client.delete(party.key)
    await lost.wait()
    await asyncio.sleep(delay)
    await party.join("second")
    await asyncio.sleep(1)
    assert await party.members() == [(party.key, b"second")]


# ---- contention --------------------------------------------------------------------------------------------------


@simulated
async def test_a_permit_passes_on_promptly_whichever_holder_releases_it(world):
    permits = [AsyncSemaphore(world.client, "a", 3) for _ in range(8)]
    tasks = [await started(permit.acquire()) for permit in permits]
    for released, served in (([0], 4), ([2], 5), ([1, 4], 7)):
        for index in released:
            await permits[index].release()
        await asyncio.sleep(0.3)
        assert [task.done() for task in tasks] == [True] * served + [False] * (8 - served)
    tasks[-1].cancel()
    await asyncio.wait(tasks)


@simulated
async def test_a_free_permit_is_found_behind_a_waiter_that_has_stalled(world):
    client = world.client
    async with AsyncSemaphore(client, "a", 2), AsyncSemaphore(client, "a", 2):
        lease = await client.grant_lease(600)
        await client.set(f"a/{lease.id:x}", "semaphore 2", lease=lease)
        waiter = await started(AsyncSemaphore(client, "a", 2).acquire())
    await asyncio.sleep(6)
    assert waiter.result()


@pytest.mark.sample(1)
@pytest.mark.thorough
@pytest.mark.parametrize("kind", sampled(["lock", "semaphore"], ["lock"]))
@simulated
async def test_traffic_per_acquisition_does_not_grow_with_waiters_or_other_keys(world, kind, monkeypatch):
    sizes, take = [], world.program.take
    monkeypatch.setattr(world.program, "take", lambda node, frame: (sizes.append(len(frame)), take(node, frame)))

    async def hold():
        async with KINDS[kind](world.client, ttl=600):
            await asyncio.sleep(0.01)

    async def bytes_per_acquisition(waiters):
        sizes.clear()
        await asyncio.gather(*(asyncio.Task(hold()) for _ in range(waiters)))
        return sum(sizes) / waiters

    few = await bytes_per_acquisition(20)
    await world.client.set_many({f"a/{number}": "data" for number in range(100)})
    assert await bytes_per_acquisition(200) < 1.5 * few


@simulated
async def test_work_per_reader_does_not_grow_with_the_tasks_that_share_the_object(world, monkeypatch):
    reader, visits = KINDS["reader"](world.client), []
    monkeypatch.setattr(
        Ticket, "__getattribute__", lambda ticket, name: visits.append(name) or object.__getattribute__(ticket, name)
    )

    async def read():
        async with reader:
            await asyncio.sleep(1)
            assert not reader.lost

    async def visits_per_reader(count):
        visits.clear()
        await asyncio.gather(*(asyncio.Task(read()) for _ in range(count)))
        return len(visits) / count

    assert await visits_per_reader(100) < 1.5 * await visits_per_reader(5)
