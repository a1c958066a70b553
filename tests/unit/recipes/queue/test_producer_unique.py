"""`unique`, `is_new` and `forget`."""

import asyncio
import pickle

import pytest

from tests.unit.recipes.queue.adding import by_operation, by_put, by_transact, each_way
from tests.unit.recipes.virtual_node import in_virtual_time, limit_to_usage
from zraft import InvalidRequest
from zraft.protocol.key_layout import MAX_NAME_BYTES
from zraft.recipes import AsyncQueue, JobId
from zraft.recipes.adapters import awaited
from zraft.recipes.queue.admin.requeue import requeue
from zraft.recipes.replicated.machine.values import Codec

unique_ways = pytest.mark.parametrize("add", [by_put, by_transact])


async def done(client, queue, job_id):
    await (await queue.take(0)).done()


async def done_in(client, queue, job_id):
    job = await queue.take(0)

    async def commit(transaction):
        job.done_in(transaction)

    await client.transact(commit)


async def worked(client, queue, job_id):
    await queue.work(lambda job: None, until_empty=True)


async def dead(client, queue, job_id):
    await (await queue.take(0)).reject()
    assert await client.range("jobs/.") == []
    await queue.purge("dead")


async def canceled(client, queue, job_id):
    assert await queue.cancel(job_id)


async def purged(client, queue, job_id):
    assert await queue.purge() == 1


async def done_by_the_previous_release(client, queue, job_id):
    await client.delete_prefix("jobs/items/")
    await client.delete(queue._layout.record_key(job_id.encode()))


@unique_ways
@in_virtual_time
async def test_a_key_is_in_use_while_its_job_waits_runs_or_is_delayed(node, add):
    queue = AsyncQueue(node.client, "a/jobs", retry_delay=60)
    first = await add(node.client, queue, unique="k")
    limit_to_usage(node)  # a duplicate needs no room
    duplicates = [await add(node.client, queue, unique="k")]
    job = await queue.take(0)
    duplicates.append(await add(node.client, queue, unique="k"))
    await job.give_back()
    duplicates.append(await add(node.client, queue, unique="k", delay=5, priority=3))
    assert (job.id, job.attempts, job.error, await queue.size()) == (first, 1, None, 1)
    assert duplicates == [first] * 3 and [each.is_new for each in (first, *duplicates)] == [True, False, False, False]


@unique_ways
@pytest.mark.parametrize("end", [done, done_in, worked, dead, canceled, purged])
@in_virtual_time
async def test_a_key_is_free_and_leaves_nothing_behind_when_its_job_ends(node, add, end):
    queue = AsyncQueue(node.client, "jobs")
    for _ in range(2):
        job_id = await add(node.client, queue, unique="k")
        assert job_id.is_new
        await end(node.client, queue, job_id)
        assert await node.client.range("jobs/") == []


@in_virtual_time
async def test_cancel_frees_the_key_of_a_job_whose_item_was_deleted_by_hand(node):
    queue = AsyncQueue(node.client, "jobs")
    await queue.put("job", unique="k")
    await node.client.delete_prefix("jobs/items/")
    assert not await queue.cancel(await queue.put("job", unique="k"))
    assert await node.client.range("jobs/") == []


@pytest.mark.parametrize("wrap", [lambda id: id, lambda id: {id: [(id, {id})]}, lambda id: [id, bytearray()]])
def test_a_replicated_object_stores_an_id_as_text(wrap):
    codec, job_id = Codec({}), JobId("id", is_new=False)
    assert codec.pack(wrap(job_id), "") == codec.pack(wrap("id"), "")
    pack = codec.referring_packer(lambda _: None)
    assert pack([wrap(job_id)]) == pack([wrap("id")])


@unique_ways
@in_virtual_time
async def test_a_key_is_free_after_a_worker_that_does_not_know_it_has_ended_its_job(node, add):
    queue = AsyncQueue(node.client, "jobs")
    await done_by_the_previous_release(node.client, queue, await queue.put("job", unique="k"))
    ids = await asyncio.gather(*(add(node.client, queue, unique="k") for _ in range(4)))
    assert len(set(ids)) == sum(each.is_new for each in ids) == await queue.size() == 1
    assert await queue.purge("delayed") == 0 and not (await add(node.client, queue, unique="k")).is_new
    assert len(await node.client.range("jobs/")) == 4
    await done_by_the_previous_release(node.client, queue, ids[0])
    await queue.purge()
    assert await node.client.range("jobs/") == []


@in_virtual_time
async def test_concurrent_callers_add_one_job_for_each_key(node):
    queue = AsyncQueue(node.client, "jobs")
    calls = [add(node.client, queue, unique=key) for key in "ab" for add in (by_put, by_transact) * 3]
    ids = await asyncio.gather(*calls)
    assert ids == [ids[0]] * 6 + [ids[6]] * 6 and sum(each.is_new for each in ids) == await queue.size() == 2


@pytest.mark.parametrize("is_done_first", [True, False])
@in_virtual_time
async def test_a_job_can_add_its_successor_under_its_own_key(node, is_done_first):
    queue = AsyncQueue(node.client, "jobs")
    await queue.put("first", unique="k")
    job = await queue.take(0)

    async def commit(transaction):
        if is_done_first:
            job.done_in(transaction)
        ids = [queue.put_in(transaction, "next", unique="k") for _ in range(2)]
        if not is_done_first:
            job.done_in(transaction)
        return ids

    successor, duplicate = await node.client.transact(commit)
    assert (successor.is_new, duplicate.is_new) == (True, False)
    assert await queue.put("again", unique="k") == successor == duplicate and await queue.size() == 1


@in_virtual_time
async def test_a_requeued_dead_letter_does_not_free_the_key_of_a_later_job(node):
    queue = AsyncQueue(node.client, "jobs")
    await queue.put("first", unique="k")
    await (await queue.take(0)).reject()
    second = await queue.put("second", unique="k", delay=60)
    await requeue(awaited(node.client), b"jobs", None)
    assert await (await queue.take(0)).done()
    assert await queue.put("third", unique="k") == second


@pytest.mark.slow
@in_virtual_time
async def test_the_longest_name_and_the_most_writes_fit(node):
    queue = AsyncQueue(node.client, "q" * (MAX_NAME_BYTES - len(node.client.namespace_prefix)))
    await queue.put("job", unique="k")
    await (await queue.take(0)).reject()
    assert await queue.dead_letters.size() == 1
    queue = AsyncQueue(node.client, "jobs")

    async def add(transaction, start):
        for number in range(start, start + 64):
            queue.put_in(transaction, "job", unique=str(number), delay=60)

    for start in (0, 64):
        await node.client.transact(lambda transaction, start=start: add(transaction, start))
    assert await queue.purge() == 128 and await node.client.range("jobs/") == []


@each_way
@in_virtual_time
async def test_one_key_of_once_can_be_freed(node, add):
    queue = AsyncQueue(node.client, "jobs")
    assert (await add(node.client, queue)).is_new
    ids = [await add(node.client, queue, once=key, within=600) for key in "aba"]
    assert [await queue.forget("a"), await queue.forget("a")] == [True, False]
    ids += [await add(node.client, queue, once=key, within=600) for key in "ab"]
    assert [each.is_new for each in ids] == [True, True, False, True, False]
    copied = pickle.loads(pickle.dumps(ids[2]))
    assert (copied, type(copied)) == (ids[0], str)  # so that any program can load it


@pytest.mark.parametrize(
    ("add", "options"),
    [
        *[(add, {"once": empty, "within": 60}) for add in (by_put, by_operation, by_transact) for empty in ("", b"")],
        *[(add, {"unique": ""}) for add in (by_put, by_transact)],
        (by_put, {"unique": "k", "once": "k", "within": 60}),
        (by_put, {"unique": "k", "within": 60}),
    ],
)
@in_virtual_time
async def test_invalid_keys_add_nothing(node, add, options):
    with pytest.raises(InvalidRequest):
        await add(node.client, AsyncQueue(node.client, "jobs"), **options)
    assert await node.client.range("") == []
