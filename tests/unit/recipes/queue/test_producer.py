"""`once`, in each of the three ways to add a job."""

import asyncio
from collections import Counter

import pytest

from tests.unit.recipes.queue.adding import WAYS, each_way
from tests.unit.recipes.queue.working import follow_the_clock
from tests.unit.recipes.virtual_node import LATENCY_US, in_virtual_time, limit_to_usage
from zraft import InvalidRequest, LockLost, OutcomeUnknown, QuotaExceeded
from zraft.protocol.key_layout import MAX_NAME_BYTES
from zraft.protocol.limits import MAX_KEY_BYTES
from zraft.recipes import AsyncQueue, Queue, QueueCounts


def expire_leases(node):
    node.store.machine.skip(node.store.machine.last_applied + 1, int(1000 * node.now))


@pytest.mark.parametrize("delay", [0, 600])
@in_virtual_time
async def test_concurrent_callers_get_the_id_of_one_job(node, delay):
    queue = AsyncQueue(node.client, "jobs")
    calls = [add(node.client, queue, once=key, within=60, delay=delay) for key in "ab" for add in WAYS * 3]
    ids = await asyncio.gather(*calls)
    assert ids == [ids[0]] * 9 + [ids[9]] * 9 and await queue.find(ids[0]) and await queue.find(ids[9])
    assert await queue.counts() == (QueueCounts(0, 2, 0, 0) if delay else QueueCounts(2, 0, 0, 0))
    assert await AsyncQueue(node.client, "other").put("job", once="a", within=60) not in ids


@each_way
@in_virtual_time
async def test_markers_share_leases_across_queue_objects_and_end_neither_early_nor_much_later(node, add):
    follow_the_clock(node)
    began, ended = {}, {}
    for step in range(130):
        if step < 60:
            began[await add(node.client, AsyncQueue(node.client, "jobs"), once=str(step), within=4)] = node.now
        await asyncio.sleep(0.05)
        expire_leases(node)
        markers = await node.client.range("jobs/.once/")
        assert len({each.lease for each in markers}) <= 2 * (3500 // 512 + 2)  # two for each slot
        ended |= {each.value.decode(): node.now for each in markers}
    await asyncio.sleep(2)
    expire_leases(node)
    assert not await node.client.range("jobs/.once/") and node.store.machine.lease_count == 0
    lives = [ended[job] - began[job] for job in began if ended[job] < max(ended.values())]
    assert len(lives) > 20 and min(lives) > 4 - 0.07 and max(lives) < 4.6
    assert await add(node.client, AsyncQueue(node.client, "jobs"), once="0", within=4) not in began


@in_virtual_time
async def test_a_burst_of_puts_takes_few_leases(node):
    queue = AsyncQueue(node.client, "jobs")
    await asyncio.gather(*(queue.put("job", once=str(number), within=600) for number in range(200)))
    assert sorted(Counter(each.lease for each in await node.client.range("jobs/.once/")).values()) == [1, 199]


@each_way
@in_virtual_time
async def test_one_key_in_many_queues_takes_few_leases(node, add):
    for tenant in range(20):
        await add(node.client, AsyncQueue(node.client, f"tenants/{tenant}"), once="monday", within=86400)
    assert node.store.machine.lease_count == 2


@in_virtual_time
async def test_duplicates_do_not_wait_for_each_other_or_hold_up_a_new_job(node):
    queue = AsyncQueue(node.client, "jobs")
    first = await queue.put("job", once="a", within=60)
    began = node.now
    *ids, new = await asyncio.gather(*(queue.put("job", once=key, within=60) for key in "a" * 100 + "b"))
    assert node.now - began < 10 * LATENCY_US / 1e6
    assert set(ids) == {first} and new != first and await queue.size() == 2


@each_way
@in_virtual_time
async def test_only_a_purge_of_the_markers_frees_a_key_and_the_lease_that_it_ends_is_replaced(node, add):
    queue = AsyncQueue(node.client, "jobs")

    async def add_all():
        return [await add(node.client, queue, once=key, within=600) for key in "abcd"]

    ids = await add_all()
    assert await (await queue.take(0)).done() and await (await queue.take(0)).reject() and await queue.cancel(ids[2])
    assert (await queue.purge(), await queue.purge("dead")) == (1, 1)
    assert (await add_all(), await queue.size()) == (ids, 0)
    assert await queue.purge("once") == 4 and node.store.machine.lease_count <= 1  # the worker's
    assert set(await add_all()).isdisjoint(ids) and await queue.size() == 4


@in_virtual_time
async def test_a_retry_after_an_unknown_outcome_returns_the_first_job(node, monkeypatch):
    queue = AsyncQueue(node.client, "jobs")
    first = await queue.put("opens the session")
    with monkeypatch.context() as patch, pytest.raises(OutcomeUnknown):
        patch.setattr(node, "_respond", lambda *_: None)
        await queue.put("job", once="a", within=60)
    assert await queue.size() == 2
    assert await queue.find(job := await queue.put("job", once="a", within=60)) and job != first
    assert await queue.size() == 2


@each_way
@in_virtual_time
async def test_a_full_quota_still_finds_a_duplicate_and_leaves_no_marker_without_its_job(node, add):
    queue = AsyncQueue(node.client, "a/jobs")
    ids = [await add(node.client, queue, once=key, within=600) for key in "ab"]
    limit_to_usage(node)
    before = await node.client.range("a/")
    assert await add(node.client, queue, once="a", within=600) == ids[0]
    for within in (600, 60):  # with a shared lease, and with a new one
        with pytest.raises(QuotaExceeded):
            await add(node.client, queue, once="c", within=within)
    assert await node.client.range("a/") == before and node.store.machine.lease_count == 2


@each_way
@pytest.mark.parametrize(
    "options",
    [
        {"once": "a"},
        {"within": 60},
        {"once": "a", "within": 0.5},
        {"once": "a", "within": float("inf")},
        {"once": 7, "within": 60},
        {"once": "a", "within": 60, "delay": -1},
        *({"priority": each} for each in (-1, 10, 1.0, "1", None)),
    ],
    ids=str,
)
@in_virtual_time
async def test_invalid_options_write_nothing(node, add, options):
    with pytest.raises((InvalidRequest, TypeError)):
        await add(node.client, AsyncQueue(node.client, "jobs"), **options)
    assert node.frames == 0


def test_a_transaction_adds_each_key_once_and_commits_its_other_writes(client):
    queue = Queue(client, "jobs")
    known = queue.put("job", once="known", within=600)

    def add(t):
        t.set_json("commits", t.get_json("commits", 0) + 1)
        return [queue.put_in(t, "job", once=key, within=600) for key in ("new", "known", "new", "known")]

    ids = client.transact(add)
    assert ids == [ids[0], known] * 2 == client.transact(add) and queue.find(ids[0])
    assert (queue.size(), client.get_json("commits")) == (2, 2)


def test_a_transaction_adds_the_job_if_its_marker_ends_between_two_attempts(client, other):
    queue, seen = Queue(client, "jobs"), []
    old = queue.put("job", once="a", within=600)

    def add(t):
        t.set("unrelated", "")
        seen.append(queue.put_in(t, "job", once="a", within=600))
        if seen[-1] == old:
            other.delete_prefix("jobs/.once/")
        return seen[-1]

    new = client.transact(add)
    assert seen[1:] == [old, new] and queue.find(new) and queue.size() == 2


def test_a_transaction_returns_the_id_of_a_marker_that_is_replaced_between_two_attempts(client, other):
    queue, replacements = Queue(client, "jobs"), []
    old = queue.put("job", once="a", within=600)

    def add(t):
        job_id = queue.put_in(t, "job", once="a", within=600)
        t.set("current", job_id)
        if job_id == old and not replacements:
            other.delete_prefix("jobs/.once/")
            replacements.append(Queue(other, "jobs").put("job", once="a", within=600))
        return job_id

    assert [client.transact(add)] == replacements == [client.get("current").decode()]


def test_a_job_adds_a_unique_successor_with_its_acknowledgment(client):
    orders, shipping = Queue(client, "orders"), Queue(client, "shipping")
    ids = [orders.put("order-7") for _ in range(2)]

    def handle(job):
        client.transact(lambda t: job.done_in(t, shipping.put_in(t, job.value, once=job.value, within=600)))

    orders.work(handle, until_empty=True, keep_results=600)
    assert {orders.result(each).decode() for each in ids} == {shipping.take(0).id} and shipping.size() == 1


def test_the_same_key_twice_in_one_txn_writes_nothing(client):
    operation = Queue(client, "jobs").put_operation("job", once="a", within=600)
    with pytest.raises(InvalidRequest):
        client.txn([], [operation, operation])
    assert not client.range("jobs/")


@in_virtual_time
async def test_a_lost_fence_rejects_even_a_duplicate(node):
    queue = AsyncQueue(node.client, "jobs")
    await queue.put("job", once="a", within=600)
    await (job := await queue.take(0)).done()
    calls = [queue.put("job", once="a", within=600)]  # the others arrive while it has the turn
    calls += [queue.put("job", once=key, within=600, fence=job) for key in "ab"]
    _, *errors = await asyncio.gather(*calls, return_exceptions=True)
    assert list(map(type, errors)) == [LockLost, LockLost]
    for key in "ab":
        with pytest.raises(LockLost):
            await queue.put("job", once=key, within=600, fence=job)
    assert len(await node.client.range("jobs/")) == 1


@each_way
@in_virtual_time
async def test_a_namespace_and_its_parent_see_the_same_markers_and_share_leases(node, add):
    inner = node.client.namespace("shop/")
    queue = AsyncQueue(inner, "jobs")
    for key in "ab":
        await AsyncQueue(node.client.namespace("other/"), "jobs").put("job", once=key, within=600)
    ids = {await add(client, queue, once="a", within=600) for client in (inner, node.client)}
    assert ids == {await AsyncQueue(node.client, "shop/jobs").put("job", once="a", within=600)}
    assert (await queue.size(), node.store.machine.lease_count) == (1, 2)


def test_the_longest_key_fits_the_longest_name(client):
    queue = Queue(client, b"q" * (MAX_NAME_BYTES - len(client.namespace_prefix)))
    assert len({queue.put("job", once=bytes(MAX_KEY_BYTES), within=60) for _ in range(2)}) == 1
