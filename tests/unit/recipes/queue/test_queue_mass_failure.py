"""Many jobs fail at once, also under a full quota, in virtual time. The store's clock follows the client's here."""

import asyncio
from collections import Counter

import pytest

from tests.unit.recipes.queue.fleet import record_requests
from tests.unit.recipes.queue.working import Failing, owing_name, run_for
from tests.unit.recipes.virtual_node import in_virtual_time, limit_to_usage
from zraft.protocol.kinds import RequestKind
from zraft.recipes import AsyncQueue
from zraft.statemachine import grants, quota

pytestmark = pytest.mark.slow


async def filled(node, count, name="jobs", **options):
    queue = AsyncQueue(node.client, name, **options)
    await asyncio.gather(*(queue.put(str(number)) for number in range(count)))
    return queue


async def delays_by_lease(node):
    return Counter(claim.lease for claim in await node.client.range("jobs/claims/") if claim.value == b"delayed")


@in_virtual_time
async def test_retries_share_leases_and_never_run_early(node):
    queue = await filled(node, 131, retry_delay=3.7, max_attempts=2)
    handler = Failing(node)
    await run_for(node, queue, 2.9, handler)
    assert 2 <= len(await delays_by_lease(node)) <= 2 * (2000 // 512 + 2)  # two for each slot
    await run_for(node, queue, 6, handler, concurrency=17)
    assert len(handler.gaps) == 131 and min(handler.gaps) >= 3.7 and max(handler.gaps) < 3.7 + 1


@in_virtual_time
async def test_a_full_shared_lease_gets_two_successors(node, monkeypatch):
    monkeypatch.setattr(grants, "MAX_SHARED_KEYS", 20)
    queue = await filled(node, 101, retry_delay=3600)
    await run_for(node, queue, 1, Failing(node), concurrency=1)
    await run_for(node, queue, 1, Failing(node), concurrency=1)
    sizes = sorted((await delays_by_lease(node)).values())
    assert sum(sizes) == 101 and sizes[-3:] == [20] * 3 and len(sizes) <= 2 + 2 * sizes.count(20)


@in_virtual_time
async def test_a_shared_lease_is_neither_renewed_nor_revoked_and_ends_with_its_last_job(node):
    queue = await filled(node, 5, retry_delay=61, ttl=1)
    await run_for(node, queue, 1, Failing(node))
    await queue.close()
    requests = record_requests(node)
    await asyncio.sleep(30)
    assert RequestKind.COMMAND not in requests and (await queue.counts()).delayed == 5
    await node.client.delete_prefix("jobs/claims/")
    assert node.store.machine.lease_count == 0


@in_virtual_time
async def test_a_shared_lease_that_has_vanished_is_replaced(node):
    queue = await filled(node, 3, retry_delay=3600)
    items = [await queue.take() for _ in range(3)]
    for item in items[:2]:
        await item.give_back()
        assert await queue.cancel(item.id)
    assert await items[2].give_back()
    assert (await queue.counts()).delayed == 1


@in_virtual_time
async def test_a_full_queue_drains_in_order_without_a_reserve(node, monkeypatch):
    monkeypatch.setattr(quota, "prefix_reserve_bytes", lambda *_: 0)
    queue = await filled(node, 2, "a/jobs", retry_delay=5.3, max_attempts=3)
    await queue.put("good")
    limit_to_usage(node)
    handler = Failing(node)
    await run_for(node, queue, 25, handler)
    assert len(handler.times[b"good"]) == 1 and min(handler.gaps) >= 5.3
    assert (await queue.size(), await queue.dead_letters.size(), len(handler.gaps)) == (0, 2, 4)


@in_virtual_time
async def test_a_job_keeps_its_backoff_and_attempts_without_a_free_lease(node, monkeypatch):
    queue = await filled(node, 7, "a/jobs", retry_delay=5.3, max_attempts=3)
    await queue.put("good")
    monkeypatch.setattr(quota, "MAX_LEASES", 0)
    monkeypatch.setattr(quota, "RESERVE_LEASES", 0)
    node.store.machine.set_quota(10**6)
    handler = Failing(node)
    await run_for(node, queue, 9, handler)
    assert len(handler.times[b"good"]) == 1
    assert len(handler.gaps) == 7 and min(handler.gaps) >= 5.3
    await run_for(node, queue, 7, handler)
    assert (await queue.size(), await queue.dead_letters.size(), len(handler.gaps)) == (0, 7, 14)


@in_virtual_time
async def test_a_stored_job_that_owes_a_delay_gets_it(node):
    queue = AsyncQueue(node.client, "jobs")
    name = owing_name(queue, 601)
    await node.client.set(b"jobs/items/" + name, "job")
    assert await queue.take(0) is None
    (lease,) = await delays_by_lease(node)
    assert (await node.client.show_lease(lease)).ttl == pytest.approx(601, abs=0.2)
    await node.client.delete_prefix("jobs/claims/")
    again = await queue.take(0)
    assert (again.id, again.attempts) == (name[:25].decode(), 2)


@in_virtual_time
async def test_a_full_quota_costs_a_delayed_job_only_the_end_of_its_error(node):
    queue = await filled(node, 1, "a/jobs", retry_delay=601)
    item = await queue.take()
    limit_to_usage(node)
    with pytest.raises(ValueError):
        async with item:
            raise ValueError("x" * 400)
    assert (await queue.counts()).delayed == 1
    await node.client.delete_prefix("a/jobs/claims/")
    again = await queue.take(0)
    assert (again.id, again.attempts, again.error) == (item.id, 2, "ValueError: " + "x" * 18 + "...")


@pytest.mark.parametrize("lengths", [(3, 250), (250, 3)])
@in_virtual_time
async def test_errors_that_change_their_length_do_not_use_up_the_reserve(node, lengths, monkeypatch):
    monkeypatch.setattr(quota, "prefix_reserve_bytes", lambda *_: 900)
    queue = await filled(node, 9, "a/jobs", retry_delay=lambda attempts: 3600 * (attempts - 1))
    for length in lengths:
        errors = []
        items = [await queue.take(0) for _ in range(9 if length == lengths[0] else 0)]
        for _ in range(9):
            with pytest.raises(ValueError):
                async with items.pop() if items else await queue.take(0) as item:
                    errors.append(item.error)
                    raise ValueError("x" * length)
        if length == lengths[0]:
            limit_to_usage(node)
    assert errors == ["ValueError: " + "x" * lengths[0]] * 9
    (usage,) = node.store.machine.usage["prefix_quotas"]
    assert usage["used_bytes"] <= usage["quota_bytes"] + 900 // 2 + 9 * 4


@pytest.mark.parametrize("delay", [0, 3])
@pytest.mark.parametrize("reserve", [500, 3000])
@in_virtual_time
async def test_jobs_keep_their_ids_at_a_full_quota(node, monkeypatch, reserve, delay):
    monkeypatch.setattr(quota, "prefix_reserve_bytes", lambda *_: reserve)
    queue = AsyncQueue(node.client, "a/jobs", retry_delay=delay)
    jobs = [await queue.put(str(number)) for number in range(7)]
    limit_to_usage(node)
    handler = Failing(node)
    await run_for(node, queue, 7 if delay else 0.5, handler)
    assert None not in [await queue.find(job) for job in jobs]
    assert min(handler.gaps) >= delay
