"""Finding, counting and listing queues, and requeuing dead letters."""

import asyncio
from contextlib import suppress

import pytest

from tests.unit.recipes.virtual_node import in_virtual_time, limit_to_usage
from zraft import QuotaExceeded, Unavailable
from zraft.client.waiting import finish
from zraft.protocol.key_layout import MAX_NAME_BYTES
from zraft.protocol.limits import MAX_KEY_BYTES, MAX_LARGE_VALUE_BYTES
from zraft.recipes import AsyncQueue, Queue, QueueCounts
from zraft.recipes.adapters import awaited
from zraft.recipes.queue.admin import listing as queue_admin
from zraft.recipes.queue.admin.listing import count_items, list_items, read_leases
from zraft.recipes.queue.admin.requeue import _Requeuing, requeue
from zraft.recipes.queue.admin.summaries import summarize

JOBS = [b"%03d" % number for number in range(300)]


def item_id(number):
    return b"%016x-0123abcd" % number


async def add_dead(client, name, values=JOBS):
    await client.set_many({name + b"/dead/items/" + item_id(at): value for at, value in enumerate(values)})


async def values_in(client, prefix):
    return [entry.value for entry in await client.range(prefix)]


async def all_names(client, prefix=b"", limit=50):
    page, start = await summarize(awaited(client), prefix, prefix, limit)
    names = list(page)
    while start:
        page, start = await summarize(awaited(client), prefix, start, limit)
        names += page
    return sorted(names)


def test_a_queue_counts_its_items_by_state(client):
    queue = Queue(client, "jobs", max_attempts=1)
    assert queue.counts() == QueueCounts(0, 0, 0, 0)
    for number in range(10):
        queue.put("job", delay=600 * (number < 3))
    queue.take().give_back()
    with queue.take(), queue.take():
        assert queue.counts() == QueueCounts(waiting=4, delayed=3, claimed=2, dead=1)
        client.delete_prefix("jobs/items/")  # which leaves their claims behind
        assert queue.counts() == QueueCounts(0, 0, 0, 1)


@in_virtual_time
async def test_claims_beyond_the_scan_limit_are_counted_in_slices(node, monkeypatch):
    monkeypatch.setattr(queue_admin, "SLICE_BYTES", 1000)
    monkeypatch.setattr("zraft.statemachine.capacity.MAX_SCANNED_KEYS", 10)
    ids = [item_id(number**5) for number in range(60)] + [b"x" + bytes(length) for length in range(20)]
    await node.client.set_many({b"jobs/items/" + each: "" for each in [*ids, b"free"]})
    await node.client.set_many({b"jobs/claims/" + each: "delayed" if at % 4 else "" for at, each in enumerate(ids)})
    assert await AsyncQueue(node.client, "jobs").counts() == QueueCounts(6, 60, 15, 0), (
        "five claims have names that no job can have"
    )


@in_virtual_time
async def test_items_have_their_state_attempts_and_lease(node):
    client, queue = awaited(node.client), AsyncQueue(node.client, "jobs")
    for value in ("retried", "held", "new"):
        await queue.put(value)
    await (await queue.take()).give_back(delay=100)
    async with await queue.take():
        items, _ = await list_items(client, b"jobs", None, b"", 10)
        assert [(each.state, each.attempts) for each in items] == [("claimed", 1), ("waiting", 0), ("delayed", 1)]
        for item in items:
            assert await list_items(client, b"jobs", item.state, b"", 1) == ([item], b"")
        assert await list_items(client, b"jobs", None, b"", 1) == (items[:1], items[1].id)
        assert await list_items(client, b"jobs", None, items[1].id, 2) == (items[1:], b"")
        leases = await read_leases(client, [*items, items[0]._replace(lease=12345)])
        assert {lease: state.ttl for lease, state in leases.items()} == {items[0].lease: 15, items[2].lease: 100}


@pytest.mark.slow
@in_virtual_time
async def test_discovery_skips_the_items_and_ignores_other_keys(node):
    client, names = node.client, [b"", b"a", b"a/b/items", b"big", b"only-dead", b"\xff\n"]
    await client.set_many({name + b"/items/" + item_id(1): "" for name in names if name != b"only-dead"})
    await client.set_many({b"big/items/" + item_id(number): "" for number in range(5000)})
    await add_dead(client, b"big")
    await add_dead(client, b"only-dead")
    await client.set_many({b"shop/items/%d" % number: "" for number in range(400)})
    await client.set((b"/items/" + item_id(1)).rjust(MAX_KEY_BYTES - 10, b"x"), "")
    frames = node.frames
    assert await all_names(client) == names
    assert node.frames - frames <= 1
    assert await all_names(client, limit=1) == names
    assert await all_names(client, b"a/") == [b"a", b"a/b/items"]
    assert await all_names(client, b"big/dead/") == [b"big/dead"]
    assert await all_names(client, b"big/it") == []


@in_virtual_time
async def test_requeuing_keeps_the_order_and_leaves_held_letters_and_other_keys(node):
    client, queue = node.client, AsyncQueue(node.client, "jobs")
    await add_dead(client, b"jobs")
    await client.set("jobs/dead/items/note", "foreign")
    await client.set(b"jobs/dead/items/" + item_id(999), "leased", ttl=60)
    async with await queue.dead_letters.take():
        chosen = [item_id(1), item_id(0), b"note", b"missing"]
        assert await requeue(awaited(client), b"jobs", chosen) == ([item_id(1)], [item_id(0), b"note"])
        assert len((await requeue(awaited(client), b"jobs", None)).moved) == 298
        assert await values_in(client, "jobs/dead/items/") == [JOBS[0], b"leased", b"foreign"]
    assert await values_in(client, "jobs/items/") == JOBS[1:]
    async with await queue.take() as item:
        assert item.attempts == 1


@in_virtual_time
async def test_two_requeues_at_once_move_each_job_once(node):
    await add_dead(node.client, b"jobs")
    first, second = await asyncio.gather(*(requeue(awaited(node.client), b"jobs", None) for _ in range(2)))
    assert (len(first.moved + second.moved), first.skipped + second.skipped) == (len(JOBS), [])
    assert sorted(await values_in(node.client, "jobs/items/") + await values_in(node.client, "jobs/dead/")) == JOBS


@in_virtual_time
async def test_requeuing_beside_workers_neither_loses_nor_duplicates_a_job(node, monkeypatch):
    monkeypatch.setattr("zraft.recipes.queue.admin.requeue.MAX_LETTERS", 2)
    client, queue, done = node.client, AsyncQueue(node.client, "jobs", max_attempts=1), []
    await add_dead(client, b"jobs", JOBS[:60])

    async def work(source):
        while item := await source.take(0.2):
            if source is queue and int(item.value) % 2:
                await item.give_back()
            elif await item.done():
                done.append(item.value)
            if source is not queue and len(done) > 15:
                break

    *_, result = await asyncio.gather(work(queue), work(queue.dead_letters), requeue(awaited(client), b"jobs", None))
    assert 0 < len(result.moved) < 60
    assert sorted(done + await values_in(client, "jobs/dead/items/")) == JOBS[:60]


@pytest.mark.parametrize("milliseconds", range(1, 10))
@in_virtual_time
async def test_an_interrupted_requeue_can_be_repeated(node, milliseconds):
    await add_dead(node.client, b"jobs")
    with suppress(TimeoutError):
        await asyncio.wait_for(requeue(awaited(node.client), b"jobs", None), milliseconds / 1000 - 0.0005)
    assert sorted(await values_in(node.client, "jobs/items/") + await values_in(node.client, "jobs/dead/")) == JOBS
    await requeue(awaited(node.client), b"jobs", None)
    assert sorted(await values_in(node.client, "jobs/items/")) == JOBS


@in_virtual_time
async def test_an_error_says_how_many_were_requeued_before_it(node, monkeypatch):
    move = _Requeuing._move

    async def move_then_fail(*arguments):
        await move(*arguments)
        node.is_down = True

    monkeypatch.setattr(_Requeuing, "_move", move_then_fail)
    await add_dead(node.client, b"jobs")
    with pytest.raises(Unavailable, match="requeued 64"):
        await requeue(awaited(node.client), b"jobs", None)


@in_virtual_time
async def test_a_full_quota_admits_a_requeue(node):
    await add_dead(node.client, b"a/jobs")
    limit_to_usage(node)
    node.store.machine.set_quota(1000)
    with pytest.raises(QuotaExceeded):
        await AsyncQueue(node.client, "a/jobs").put("")
    await requeue(awaited(node.client), b"a/jobs", None)
    assert await values_in(node.client, "a/jobs/items/") == JOBS
    assert await count_items(awaited(node.client), b"a/jobs") == QueueCounts(300, 0, 0, 0)


@in_virtual_time
async def test_the_largest_payloads_are_requeued(node):
    values = [bytes([number]) * MAX_LARGE_VALUE_BYTES for number in range(4)]
    await add_dead(node.client, b"jobs", values)
    await requeue(awaited(node.client), b"jobs", None)
    assert await values_in(node.client, "jobs/items/") == values


def test_the_longest_name_fits_into_the_transactions(client):
    name = b"q" * (MAX_NAME_BYTES - len(awaited(client).prefix))
    for number in range(130):
        client.set(name + b"/dead/items/" + item_id(number), bytes(7_000))
    assert len(finish(requeue(awaited(client), name, None)).moved) == 130
