"""The ids of jobs, cancellation, and jobs that are added in transactions."""

import asyncio

import pytest

from tests.unit.recipes.virtual_node import in_virtual_time, limit_to_usage
from zraft.errors import InvalidRequest, LockLost
from zraft.recipes import AsyncQueue, Queue, QueueCounts
from zraft.recipes.adapters import awaited
from zraft.recipes.queue.admin.listing import list_items
from zraft.txn import key, put, txn

pytestmark = pytest.mark.slow

with_and_without_delay = pytest.mark.parametrize("delay", [0, 60])


async def stored_ids(client, name="jobs"):
    items, _ = await list_items(awaited(client), name.encode(), None, b"", 100)
    return [item.id.decode() for item in items]


async def assert_holds(node, queue, ids, delay):
    assert await stored_ids(node.client) == ids
    delayed = len(ids) if delay else 0
    assert await queue.counts() == QueueCounts(len(ids) - delayed, delayed, 0, 0)


@in_virtual_time
async def test_cancel_removes_only_jobs_that_no_worker_holds(node):
    queue = AsyncQueue(node.client, "jobs")
    held, waiting, kept = [await queue.put(value) for value in "abc"]
    delayed = await queue.put("d", delay=3600)
    (claim,) = await node.client.range("jobs/claims/")
    item = await queue.take()
    assert item.id == held
    assert await queue.cancel(held) is False
    assert await queue.cancel(delayed) is True
    assert await queue.counts() == QueueCounts(2, 0, 1, 0)
    with pytest.raises(InvalidRequest, match="lease"):
        await node.client.set("probe", "", lease=claim.lease)
    assert await queue.cancel(waiting) is True
    assert await item.done()
    for unknown in (held, waiting, delayed, "", kept[:-1]):
        assert await queue.cancel(unknown) is False
    await assert_holds(node, queue, [kept], 0)


@in_virtual_time
async def test_a_job_is_either_canceled_or_taken(node):
    queue = AsyncQueue(node.client, "jobs")
    outcomes = set()
    for delay_ms in range(8):
        job = await queue.put("a")
        take = asyncio.create_task(queue.take(0))
        await asyncio.sleep(delay_ms / 1000)
        was_canceled = await queue.cancel(job)
        item = await take
        assert item is None if was_canceled else await item.done()
        assert await node.client.range("jobs/") == []
        outcomes.add(was_canceled)
    assert outcomes == {False, True}


@in_virtual_time
async def test_a_retry_is_canceled_by_the_name_of_its_key(node):
    queue = AsyncQueue(node.client, "jobs", retry_delay=60)
    await queue.put("a")
    await (await queue.take()).give_back()
    assert await queue.cancel(*await stored_ids(node.client))
    assert await node.client.range("jobs/") == []


@in_virtual_time
async def test_cancel_works_with_a_full_quota(node):
    queue = AsyncQueue(node.client, "a/jobs")
    job = await queue.put("a", delay=60)
    limit_to_usage(node)
    assert await queue.cancel(job)


@with_and_without_delay
@in_virtual_time
async def test_only_the_executed_branch_adds_its_job(node, delay):
    queue = AsyncQueue(node.client, "jobs")
    writes = [put("order", "new"), queue.put_operation("ship", delay=delay)]
    first = await node.client.txn(iter([key("order").version == 0]), iter(writes))
    second = await node.client.txn(iter([key("order").version == 0]), iter(writes))
    assert not second.succeeded
    await assert_holds(node, queue, [first.results[1]], delay)
    assert {entry.mod_revision for entry in await node.client.range("jobs/")} == {first.revision}


@with_and_without_delay
@in_virtual_time
async def test_each_use_of_an_operation_adds_a_job(node, delay):
    queue = AsyncQueue(node.client, "jobs")
    operation = queue.put_operation("a", delay=delay)
    nested = txn([key("missing").version > 0], otherwise=[operation, operation])
    ids = []
    for _ in range(2):
        ids += (await node.client.txn([], [nested])).results[0].results
    await assert_holds(node, queue, ids, delay)
    assert await queue.cancel(ids.pop())  # the two delays of a transaction may share a lease
    await assert_holds(node, queue, ids, delay)


@with_and_without_delay
@in_virtual_time
async def test_only_the_committed_attempt_of_transact_adds_its_job(node, delay):
    queue = AsyncQueue(node.client, "jobs")
    ids = []

    async def conflict_twice(transaction):
        await transaction.get("stock")
        ids.append(queue.put_in(transaction, "ship", delay=delay))
        if len(ids) < 3:
            await node.client.increment("stock")
        return ids[-1]

    async def fail(transaction):
        queue.put_in(transaction, "never", delay=delay)
        raise KeyError

    assert await node.client.transact(conflict_twice) == ids[2]
    with pytest.raises(KeyError):
        await node.client.transact(fail)
    await assert_holds(node, queue, ids[2:], delay)


@with_and_without_delay
@in_virtual_time
async def test_a_fence_covers_the_job(node, delay):
    queue = AsyncQueue(node.client, "jobs")
    await queue.put("first")
    operation = queue.put_operation("next", delay=delay)
    async with await queue.take() as item:
        result = await node.client.txn([], [operation], fence=item)
    with pytest.raises(LockLost):
        await node.client.txn([], [operation], fence=item)
    await assert_holds(node, queue, result.results, delay)


def through_txn(client, queue):
    return client.txn([], [put("order", "new"), txn([], [queue.put_operation("a", delay=60)])]).results[1].results[0]


def through_transact(client, queue):
    def order(transaction):
        transaction.set("order", "new")
        return queue.put_in(transaction, "a", delay=60)

    return client.transact(order)


@pytest.mark.parametrize("add", [through_txn, through_transact])
def test_a_job_reaches_the_namespace_of_its_queue(client, add):
    queue = Queue(client.namespace("shop/"), "eu/jobs")
    for caller in (client, client.namespace("shop/"), client.namespace("shop/").namespace("eu/")):
        job = add(caller, queue)
        assert caller.get("order") == b"new"
        assert queue.counts() == QueueCounts(0, 1, 0, 0)
        assert queue.cancel(job)


@pytest.mark.parametrize("add", [through_txn, through_transact])
def test_a_transaction_that_cannot_reach_the_queue_writes_nothing(client, other, add):
    queue = Queue(client.namespace("shop/"), "jobs")
    revision = client.revision()
    for prefix in ("bank/", "shop/eu/", "shop/jobs/items/"):
        with pytest.raises(InvalidRequest, match="outside the transaction's namespace"):
            add(client.namespace(prefix), queue)
    with pytest.raises(InvalidRequest, match="belongs to another client"):
        add(other, queue)
    assert client.revision() == revision


def test_invalid_arguments(client):
    queue = Queue(client, "jobs")
    with pytest.raises(TypeError, match="expected the str that put returned, not NoneType"):
        queue.cancel(None)
    with pytest.raises(TypeError, match="expected the transaction that transact passes"):
        queue.put_in(client, "a")
    with pytest.raises(InvalidRequest, match="delay"):
        queue.put_operation("a", delay=-1)
    with pytest.raises(InvalidRequest, match="stale"):
        client.txn([], [queue.put_operation("a")], stale=True)
    assert queue.size() == 0


def test_a_transaction_that_has_ended_rejects_a_job(client):
    queue = Queue(client, "jobs")
    transaction = client.transact(lambda transaction: transaction)
    for write in (lambda: queue.put_in(transaction, "a"), lambda: transaction.delete("a")):
        with pytest.raises(InvalidRequest, match="the function has returned"):
            write()


@in_virtual_time
async def test_a_transaction_that_has_raised_rejects_a_job(node):
    async def fail(transaction):
        raise KeyError(transaction)

    with pytest.raises(KeyError) as raised:
        await node.client.transact(fail)
    with pytest.raises(InvalidRequest, match="the function has returned"):
        AsyncQueue(node.client, "jobs").put_in(raised.value.args[0], "a")
