"""Many jobs fail at once, also under a full quota, in virtual time. The store's clock follows the client's here."""

import asyncio
from collections import Counter

import pytest

import zraft
from tests.unit.recipes.queue.fleet import record_requests
from tests.unit.recipes.queue.working import Failing, run_for
from tests.unit.recipes.virtual_node import in_virtual_time, limit_to_usage
from zraft.protocol.kinds import RequestKind
from zraft.recipes import AsyncQueue
from zraft.recipes.queue import delays
from zraft.statemachine import quota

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
    assert 2 <= len(await delays_by_lease(node)) <= 5
    await run_for(node, queue, 6, handler, concurrency=17)
    assert len(handler.gaps) == 131 and min(handler.gaps) >= 3.7 and max(handler.gaps) < 3.7 + 1.5


@in_virtual_time
async def test_concurrent_workers_fill_one_lease_at_a_time(node, monkeypatch):
    monkeypatch.setattr(delays, "MAX_SHARED", 41)
    queue = await filled(node, 101, retry_delay=3600)
    await run_for(node, queue, 1, Failing(node), concurrency=23)
    assert sorted((await delays_by_lease(node)).values()) == [1, 18, 41, 41]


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
async def test_a_lease_is_not_shared_after_a_suspend(node, monkeypatch):
    queue = await filled(node, 3, retry_delay=3600)
    items = [await queue.take() for _ in range(3)]
    for item in items[:2]:
        await item.give_back()
    monkeypatch.setattr(delays, "suspended_seconds", lambda: 1000.0)
    await items[2].give_back()
    assert len(await delays_by_lease(node)) == 3


@in_virtual_time
async def test_a_queue_drains_in_order_if_a_quota_rejects_both_records_and_delays(node, monkeypatch):
    monkeypatch.setattr(quota, "prefix_reserve_bytes", lambda *_: 500)  # one claim, and no delay
    queue = await filled(node, 2, "a/jobs", retry_delay=5.3, max_attempts=3)
    await queue.put("good")
    limit_to_usage(node)
    handler = Failing(node)
    await run_for(node, queue, 25, handler)
    assert len(handler.times[b"good"]) == 1 and min(handler.gaps) >= 5.3
    assert (await queue.size(), await queue.dead_letters.size(), len(handler.gaps)) == (0, 2, 4)


@in_virtual_time
async def test_a_job_keeps_its_backoff_and_attempts_if_a_quota_rejects_its_delay(node, monkeypatch):
    queue = await filled(node, 7, "a/jobs", retry_delay=5.3, max_attempts=3)
    await queue.put("good")
    monkeypatch.setattr(quota, "MAX_LEASES", 0)
    monkeypatch.setattr(quota, "RESERVE_LEASES", 2)
    node.store.machine.set_quota(10**6)
    handler = Failing(node)
    await run_for(node, queue, 9, handler)
    assert len(handler.times[b"good"]) == 1
    assert len(handler.gaps) == 7 and min(handler.gaps) >= 5.3
    await run_for(node, queue, 7, handler)
    assert (await queue.size(), await queue.dead_letters.size(), len(handler.gaps)) == (0, 7, 14)


@in_virtual_time
async def test_a_poll_leaves_a_job_that_owes_a_delay_and_delays_it_once_it_can(node, monkeypatch):
    async def reject(*_):
        raise zraft.QuotaExceeded("injected")

    queue = await filled(node, 1, retry_delay=601)
    with monkeypatch.context() as patch:
        patch.setattr(delays.Delays, "write", reject)
        item = await queue.take()
        await item.give_back()
        assert await queue.take(0) is None
        requests = record_requests(node)
        assert await queue.take(9) is None
        assert len(requests) < 50 and (await queue.counts()).waiting == 1
    assert await queue.take(0) is None
    (lease,) = await delays_by_lease(node)
    assert (await node.client.show_lease(lease)).ttl == pytest.approx(592, abs=0.2)
    await node.client.delete_prefix("jobs/claims/")
    again = await queue.take(0)
    assert (again.id, again.attempts) == (item.id, 2)


@in_virtual_time
async def test_a_full_quota_costs_a_delayed_job_its_error_but_not_its_id(node):
    queue = await filled(node, 1, "a/jobs", retry_delay=601)
    item = await queue.take()
    limit_to_usage(node)
    with pytest.raises(ValueError):
        async with item:
            raise ValueError("x" * 400)
    assert (await queue.counts()).delayed == 1
    await node.client.delete_prefix("a/jobs/claims/")
    again = await queue.take(0)
    assert (again.id, again.attempts, again.error) == (item.id, 2, None)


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
async def test_jobs_keep_their_ids_if_a_quota_rejects_their_records(node, monkeypatch, reserve, delay):
    monkeypatch.setattr(quota, "prefix_reserve_bytes", lambda *_: reserve)
    queue = AsyncQueue(node.client, "a/jobs", retry_delay=delay)
    jobs = [await queue.put(str(number)) for number in range(7)]
    limit_to_usage(node)
    handler = Failing(node)
    await run_for(node, queue, 7 if delay else 0.5, handler)
    assert None not in [await queue.find(job) for job in jobs]
    assert min(handler.gaps) >= delay


@in_virtual_time
async def test_a_job_without_a_record_or_a_delay_is_not_early_for_any_worker(node, monkeypatch):
    monkeypatch.setattr(quota, "prefix_reserve_bytes", lambda *_: 500)
    queue = await filled(node, 1, "a/jobs", retry_delay=5)
    limit_to_usage(node)
    item = await queue.take()
    await item.give_back(delay=30)
    assert await queue.take(20) is None
    other, began = AsyncQueue(node.client, "a/jobs", retry_delay=5), node.now
    again = await other.take(9)
    assert (again.id, again.attempts) == (item.id, 2) and node.now - began >= 5
