"""One worker for several queues."""

import asyncio
import os
import threading
import time
from collections import Counter

import pytest

import zraft
from tests.unit.recipes.queue.fleet import record_requests
from tests.unit.recipes.virtual_node import in_virtual_time
from zraft.protocol.kinds import RequestKind
from zraft.protocol.wire.clients import END_WATCH
from zraft.recipes import AsyncQueue, AsyncQueueGroup, Queue, QueueGroup


def queues_of(node, names="abc", **options):
    return [AsyncQueue(node.client, name, **options) for name in names]


@pytest.mark.slow
@pytest.mark.parametrize(("job_seconds", "concurrency"), [(0.001, 1), (0.5, 1), (0.02, 4), (7, 1)])
@in_virtual_time
async def test_a_backlog_does_not_starve_a_queue_that_gets_a_job_later(node, job_seconds, concurrency):
    busy, _, quiet = queues = queues_of(node)
    await asyncio.gather(*(busy.put("job", priority=9) for _ in range(600)))
    group, started = AsyncQueueGroup(queues), []

    async def handle(job):
        if job.queue == "c":
            started.append(node.now)
            group.stop()
        await asyncio.sleep(job_seconds)

    work = asyncio.create_task(group.work(handle, concurrency=concurrency, grace=10))
    await asyncio.sleep(0.3)
    added_at = node.now
    await quiet.put("job")
    await work
    assert started[0] - added_at < job_seconds + 0.25 and await busy.size() > 100


@pytest.mark.parametrize("timeout", [0, 0.0001, 5, None])
@in_virtual_time
async def test_take_serves_the_queues_in_turn(node, timeout):
    queues = queues_of(node, "xyzabc")
    for queue, count in zip(queues, (0, 0, 0, 3, 1, 2), strict=True):
        for _ in range(count):
            await queue.put("job")
    group = AsyncQueueGroup(queues)
    assert "".join([(await group.take(timeout)).queue for _ in range(6)]) == "abcaca"
    assert await group.take(0.5) is None


@in_virtual_time
async def test_idle_workers_do_not_poll_and_one_of_them_starts_each_job_at_once(node):
    queues, started = queues_of(node), asyncio.Queue()
    group = AsyncQueueGroup(queues)
    work = asyncio.create_task(group.work(lambda job: started.put_nowait(job.queue), concurrency=20))
    await asyncio.sleep(1)
    kinds = record_requests(node)
    await asyncio.sleep(10)
    counts = Counter(kinds)
    assert (counts[RequestKind.WATCH], counts[RequestKind.READ], counts[RequestKind.COMMAND]) == (2 * len(queues), 0, 0)
    for index in (2, 0, 0, 1):
        began, before = node.now, len(kinds)
        await queues[index].put("job")
        assert await started.get() == "abc"[index] and node.now - began < 0.02
        await asyncio.sleep(0.2)
        assert len(kinds) - before <= 8
    group.stop()
    await work


@in_virtual_time
async def test_a_burst_uses_the_whole_pool_and_no_more(node):
    queues, running, most = queues_of(node), set(), []
    group = AsyncQueueGroup(queues)

    async def handle(job):
        running.add(job.id)
        most.append(len(running))
        await asyncio.sleep(1)
        running.remove(job.id)

    work = asyncio.create_task(group.work(handle, concurrency=8))
    await asyncio.sleep(1)
    await asyncio.gather(*(queue.put("job") for queue in queues for _ in range(4)))
    await asyncio.sleep(0.2)
    assert len(running) == 8
    await asyncio.sleep(2.2)
    group.stop()
    await work
    assert (len(most), max(most)) == (12, 8)


@in_virtual_time
async def test_each_job_follows_its_own_queue_and_until_empty_waits_for_all(node):
    first = AsyncQueue(node.client, "first", max_attempts=1)
    second = AsyncQueue(node.client.namespace("shop/"), "second", max_attempts=3, retry_delay=0)
    ids = [await first.put("fails"), await second.put("fails"), await second.put("passes on")]

    async def handle(job):
        if job.value == b"fails":
            raise ValueError
        return await first.put("last") if job.value == b"passes on" else job.queue

    await AsyncQueueGroup([first, second]).work(handle, until_empty=True, keep_results=60)
    assert [(await first.find(ids[0])).attempts, (await second.find(ids[1])).attempts] == [1, 3]
    assert await first.result((await second.result(ids[2])).decode()) == b"first"


@in_virtual_time
async def test_a_wait_outlasts_an_outage_and_a_canceled_waiter_passes_its_hint_on(node):
    queues = queues_of(node)
    group = AsyncQueueGroup(queues)
    canceled, waiting = (asyncio.create_task(group.take()) for _ in range(2))
    await asyncio.sleep(1)
    node.is_down = True
    await asyncio.sleep(20)
    node.is_down = False
    await asyncio.sleep(3)
    canceled.cancel()
    await queues[1].put("job")
    assert (await asyncio.wait_for(waiting, 1)).queue == "b"


@in_virtual_time
async def test_the_last_waiter_ends_the_polls_of_the_other_queues(node):
    queues, ends, serve = queues_of(node), [], node._serve
    node._serve = lambda frame: ends.append(frame.count(END_WATCH)) or serve(frame)
    group = AsyncQueueGroup(queues)
    takes = [asyncio.create_task(group.take()) for _ in range(2)]
    for expected in (0, 2):
        await asyncio.sleep(0.3)
        await queues[0].put("job")
        await asyncio.sleep(0.1)
        assert sum(ends) == expected
    assert all(take.done() for take in takes)


@in_virtual_time
async def test_a_denial_ends_a_wait(node):
    take = asyncio.create_task(AsyncQueueGroup(queues_of(node)).take())
    await asyncio.sleep(1)
    node.denies = True
    with pytest.raises(zraft.PermissionDenied):
        await asyncio.wait_for(take, 6)


@in_virtual_time
async def test_close_ends_waits_and_the_claims_of_every_queue(node):
    queues = queues_of(node)
    group = AsyncQueueGroup(queues)
    for queue in queues:
        await queue.put("job")
    held = [await group.take() for _ in queues]
    waiting = asyncio.create_task(group.take())
    await asyncio.sleep(1)
    await group.close()
    with pytest.raises(zraft.Closed):
        await waiting
    assert all(job.lost for job in held) and [(await each.counts()).waiting for each in queues] == [1, 1, 1]


def test_threads_wait_for_any_queue(client, other):
    group, seen = QueueGroup(Queue(client, name) for name in "ab"), []

    def handle(job):
        seen.append(job.queue)
        if len(seen) == 4:
            group.stop()
        else:
            threading.Timer(0.02, Queue(other, "ba"[len(seen) % 2]).put, ["job"]).start()

    Queue(other, "b").put("job")
    group.work(handle, concurrency=3)
    assert seen == ["b", "a", "b", "a"]


@pytest.mark.slow
def test_a_forked_child_does_not_wait_for_the_polls_of_its_parent(client, other):
    group = QueueGroup(Queue(client, name) for name in "ab")
    parent = threading.Thread(target=group.take, args=[0.5])
    parent.start()
    time.sleep(0.2)
    if not (pid := os.fork()):
        threading.Timer(0.7, Queue(other, "b").put, ["job"]).start()
        began = time.monotonic()
        os._exit(int(group.take(30) is None or time.monotonic() - began > 20))
    parent.join()
    assert os.waitpid(pid, 0)[1] == 0


def test_invalid_groups(client, other):
    queue = Queue(client, "a/b")
    for queues in ([], [queue, Queue(client.namespace("a/"), "b")], [queue, Queue(other, "c")]):
        with pytest.raises(zraft.InvalidRequest):
            QueueGroup(queues)
    with pytest.raises(zraft.InvalidRequest, match="job.queue"):
        QueueGroup(Queue(client.namespace(prefix), "jobs") for prefix in ("a/", "b/"))
    with pytest.raises(zraft.InvalidRequest, match="256"):
        QueueGroup(Queue(client, str(number)) for number in range(257))
    for make, queues in ((QueueGroup, ["a"]), (QueueGroup, queue), (AsyncQueueGroup, [queue])):
        with pytest.raises(TypeError, match="expected a list"):
            make(queues)
