"""What a program learns when a wait times out, an acquisition is lost, or a leader resigns."""

import asyncio
from datetime import timedelta

import pytest

from tests.unit.recipes.virtual_node import in_virtual_time
from zraft import InvalidRequest, LockBroken, LockTimeout, OutcomeUnknown, Unavailable, ZraftError
from zraft.recipes import AsyncElection, AsyncLock, AsyncParty, AsyncQueue, AsyncReadWriteLock, AsyncSemaphore

KINDS = {
    "lock": lambda client, **options: AsyncLock(client, "a", **options),
    "semaphore": lambda client, **options: AsyncSemaphore(client, "a", 2, **options),
    "reader": lambda client, **options: AsyncReadWriteLock(client, "a", **options).reader(),
    "writer": lambda client, **options: AsyncReadWriteLock(client, "a", **options).writer(),
}


async def lose(node, lock):
    await node.client.delete(lock.key)
    await asyncio.sleep(0.3)
    assert lock.lost


def losses(caplog):
    return [(each.levelname, each.message) for each in caplog.records if ", because " in each.message]


@pytest.mark.parametrize("kind", KINDS)
@in_virtual_time
async def test_the_timeout_limits_only_the_wait_of_with(node, kind):
    lock = KINDS[kind](node.client, timeout=timedelta(seconds=3))
    async with KINDS["semaphore"](node.client), KINDS["semaphore"](node.client):
        with pytest.raises(LockTimeout, match="a was not free within 3 s") as raised:
            async with lock:
                pass
        assert 3 < node.now < 3.2 and len(await node.client.leases()) == 2
        assert isinstance(raised.value, TimeoutError) and isinstance(raised.value, ZraftError)
        waiter = asyncio.create_task(lock.acquire())
        await asyncio.sleep(5)
    assert await waiter
    await lock.release()
    async with lock:
        await asyncio.sleep(5)
        assert not lock.lost


@in_virtual_time
async def test_asynchronous_generators_that_end_in_other_tasks_never_release_a_permit_in_use(node):
    async def stream():
        async with semaphore:
            yield semaphore.key

    semaphore = KINDS["semaphore"](node.client, timeout=0)
    first, second = stream(), stream()
    kept, _ = [await asyncio.ensure_future(anext(each)) for each in (first, second)]
    with pytest.raises(LockTimeout):
        await anext(stream())
    await second.aclose()
    assert kept in [entry.key for entry in await node.client.range("a/")]
    await first.aclose()
    assert await node.client.range("a/") == []


@in_virtual_time
async def test_a_timeout_in_an_outage_does_not_blame_other_holders(node):
    node.is_down = True
    with pytest.raises((Unavailable, OutcomeUnknown)):
        async with AsyncLock(node.client, "a", timeout=3):
            pass
    assert node.now < 5


@pytest.mark.parametrize("kind", KINDS)
@in_virtual_time
async def test_an_invalid_timeout_is_rejected_at_once(node, kind):
    with pytest.raises(InvalidRequest, match="a: timeout must be a number"):
        KINDS[kind](node.client, timeout="5")


@pytest.mark.parametrize("kind", KINDS)
@in_virtual_time
async def test_a_loss_outlasts_its_block_until_the_next_acquire_or_release(node, kind):
    async with KINDS[kind](node.client) as lock:
        await lose(node, lock)
    assert "deleted" in lock.lost_reason
    async with lock:
        assert not lock.lost
    assert not lock.lost
    async with lock:
        await lose(node, lock)
    with pytest.raises(InvalidRequest, match="nothing to release"):
        await lock.release()
    assert not lock.lost
    await lock.acquire()
    await lose(node, lock)
    await lock.release()
    assert not lock.lost


@pytest.mark.parametrize("kind", ["lock", "semaphore"])
@pytest.mark.parametrize("order", [(True, False), (False, True)])
@in_virtual_time
async def test_the_loss_of_one_holder_is_not_reported_to_another(node, kind, order):
    lock = KINDS[kind](node.client)

    async def work(loses):
        async with lock:
            await (lose(node, lock) if loses else asyncio.sleep(1))
            await asyncio.sleep(2 * loses)
        at_once = lock.lost
        await asyncio.sleep(5)
        return at_once, lock.lost

    assert await asyncio.gather(*map(work, order)) == [(loses, loses) for loses in order]


@pytest.mark.parametrize("wrap", [lambda call: call, asyncio.create_task], ids=["directly", "in a task"])
@in_virtual_time
async def test_a_former_leader_does_not_take_its_cancellation_as_a_standby_for_a_loss(node, wrap):
    election, rival = AsyncElection(node.client, "a"), AsyncElection(node.client, "a")
    await wrap(election.run(lambda: lose(node, election)))
    assert election.lost and not election.is_leader
    await rival.campaign()
    standby = asyncio.create_task(election.campaign())
    await asyncio.sleep(1)
    assert rival.is_leader and not election.is_leader
    standby.cancel()
    await asyncio.wait([standby])
    assert not election.lost
    await election.resign()
    await lose(node, rival)
    assert not rival.is_leader


@pytest.mark.parametrize("outcome", ["result", KeyError()])
@in_virtual_time
async def test_run_keeps_its_outcome_after_a_resignation(node, outcome):
    election = AsyncElection(node.client, "a")

    async def lead():
        assert election.is_leader
        await election.resign()
        assert election.lost and not election.is_leader
        if isinstance(outcome, Exception):
            raise outcome
        return outcome

    assert await asyncio.gather(election.run(lead), return_exceptions=True) == [outcome]
    assert not election.lost


@in_virtual_time
async def test_only_what_the_program_holds_is_logged_as_lost(node, caplog):
    client = node.client
    queue, party, election = AsyncQueue(client, "q"), AsyncParty(client, "p"), AsyncElection(client, "e")
    async with AsyncLock(client, "released"), await client.lease(10):
        await queue.put("job")
    job = await queue.take()
    await party.join()
    await election.campaign()
    async with AsyncLock(client, "a", on_lost=list), await client.lease(10) as lease:
        waiter = asyncio.create_task(AsyncLock(client, "a").acquire())
        await asyncio.sleep(1)
        node.is_down = True
        await asyncio.sleep(20)
        assert not election.is_leader
        logged = losses(caplog)
        node.is_down = False
    await waiter
    await party.leave()
    await election.resign()
    await asyncio.sleep(5)
    assert job.lost and losses(caplog) == logged
    assert sorted(logged) == [
        ("WARNING", f"lost the {what}, because its lease could not be renewed in time")
        for what in ("leadership of e", f"lease {lease.id}", "lock a")
    ]


@in_virtual_time
async def test_a_loss_is_reported_if_the_block_ends_right_after_a_freeze(node, caplog):
    with pytest.raises(LockBroken):
        async with AsyncLock(node.client, "a") as lock:
            node.block(16)
    assert lock.lost and len(losses(caplog)) == 1
    async with await node.client.lease(10):
        node.block(11)
    assert len(losses(caplog)) == 2


def test_the_blocking_client_logs_a_loss_that_only_the_holder_has_seen_before_it_closes(client, caplog):
    lost, kept = client.lease(600), client.lease(600)
    client.ping()
    lost._clock = kept._clock = lambda: float("inf")
    assert lost.lost
    getattr(client, "_root_client", client).close()
    kept.__exit__()
    assert [message for _, message in losses(caplog)] == [
        f"lost the lease {lost.id}, because its lease could not be renewed in time",
        f"lost the lease {kept.id}, because its client was closed",
    ]
