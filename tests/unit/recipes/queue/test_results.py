"""`find`, `result` and `keep_results`, in virtual time."""

import asyncio

import pytest

import zraft
from tests.unit.recipes.queue.fleet import add, record_requests
from tests.unit.recipes.virtual_node import in_virtual_time, limit_to_usage
from zraft.protocol.kinds import RequestKind
from zraft.recipes import (
    AsyncQueue,
    JobFailed,
    JobNotFound,
    JobStatus,
    QueueCounts,
    ResultLost,
    ResultTimeout,
)
from zraft.recipes.adapters import awaited
from zraft.recipes.queue.admin.purge import Purge
from zraft.recipes.queue.admin.requeue import requeue
from zraft.recipes.queue.admin.summaries import summarize_all
from zraft.recipes.queue.results import MAX_RESULT_BYTES


async def finish_with(queue, value, keep_results=60):
    """Drain the queue, and return how often the handler has run."""
    runs = []

    async def handler(job):
        runs.append(job.id)
        return value

    await queue.work(handler, until_empty=True, keep_results=keep_results)
    return len(runs)


async def expire(node, milliseconds):
    node.store.time_ms += milliseconds
    node.store.machine.skip(node.store.machine.last_applied + 1, node.store.time_ms)  # as the leader does


async def fail(queue, message="boom"):
    with pytest.raises(ValueError):
        async with await queue.take(5):
            raise ValueError(message)


@in_virtual_time
async def test_find_follows_a_job_through_every_state(node):
    queue = AsyncQueue(node.client, "jobs", max_attempts=2, retry_delay=1)
    job = await queue.put("payload", delay=1)
    assert await queue.find(job) == JobStatus("delayed", 0, None)
    await expire(node, 1100)
    assert await queue.find(job) == JobStatus("waiting", 0, None)
    await fail(queue, "first")
    assert await queue.find(job) == JobStatus("delayed", 1, "ValueError: first")
    await node.client.delete_prefix("jobs/claims/")
    with pytest.raises(ValueError):
        async with await queue.take(0):
            assert await queue.find(job) == JobStatus("claimed", 2, "ValueError: first")
            raise ValueError("second")
    assert await queue.find(job) == JobStatus("dead", 2, "ValueError: second")
    await requeue(awaited(node.client), b"jobs", None)
    assert await queue.find(job) == JobStatus("waiting", 0, "ValueError: second")
    await finish_with(queue, "answer")
    assert await queue.find(job) == JobStatus("done", 1, None)
    assert await queue.result(job) == b"answer"


@in_virtual_time
async def test_find_does_not_miss_a_job_that_moves_between_its_requests(node):
    queue = AsyncQueue(node.client, "jobs", retry_delay=0)
    job = await queue.put("payload")
    for _ in range(2):
        await fail(queue)
    original, moves = node.client.txn, [None] * 3

    async def move_first(*arguments, **options):
        if moves:
            moves.pop()
            node.client.txn = original
            await fail(queue)
            node.client.txn = move_first
        return await original(*arguments, **options)

    node.client.txn = move_first
    assert await queue.find(job) == JobStatus("waiting", 5, "ValueError: boom")


@in_virtual_time
async def test_find_reads_only_its_job_in_a_long_queue(node):
    queue = AsyncQueue(node.client, "jobs")
    await add(node, "\0", 100)
    job = await queue.put(b"x" * 100_000)
    read, sizes = node.store.read, []
    node.store.read = lambda *arguments: sizes.append(len(response := read(*arguments))) or response
    kinds = record_requests(node)
    assert (await queue.find(job)).state == "waiting"
    assert kinds == [RequestKind.READ] and sizes[0] < 100_000 + 300


@in_virtual_time
async def test_what_is_not_an_id_finds_nothing(node):
    queue = AsyncQueue(node.client, "jobs")
    await node.client.set("jobs/items/42", "not a job")
    for given in ("", "42", "0" * 16 + "-" + "0" * 8):
        assert await queue.find(given) is None
        with pytest.raises(JobNotFound):
            await queue.result(given)
    for method in (queue.find, queue.result):
        with pytest.raises(TypeError, match="expected the str that put returned, not bytes"):
            await method(b"id")


@pytest.mark.parametrize(
    ("value", "expected"),
    [(None, None), (b"", b""), ("é", "é".encode()), (b"1 none \n\xff", b"1 none \n\xff"), pytest.param(
        b"x" * MAX_RESULT_BYTES, b"x" * MAX_RESULT_BYTES, id="largest")],
)  # fmt: skip
@in_virtual_time
async def test_a_result_is_written_with_the_acknowledgment(node, value, expected):
    queue = AsyncQueue(node.client, "jobs")
    job = await queue.put("payload")
    async with await node.client.watch("jobs/items/", prefix=True, puts=False) as watch:
        waiting = asyncio.create_task(queue.result(job))
        await asyncio.sleep(1)
        await finish_with(queue, value)
        assert await waiting == expected
        finished, stored = await node.client.range("jobs/")
        assert finished.lease == stored.lease
        assert finished.create_revision == stored.create_revision == (await watch.next(1)).revision


@pytest.mark.parametrize(
    ("value", "reason"),
    [({}, "must be bytes, str or None, not dict"), (True, "not bool"), ("\ud800", "not encodable as UTF-8"),
     pytest.param(b"x" * (MAX_RESULT_BYTES + 1), f"the limit is {MAX_RESULT_BYTES}", id="large")],
)  # fmt: skip
@in_virtual_time
async def test_a_result_that_cannot_be_stored_finishes_its_job_once(node, caplog, value, reason):
    queue = AsyncQueue(node.client, "jobs")
    job = await queue.put("payload")
    assert await finish_with(queue, value) == 1
    with pytest.raises(ResultLost, match=reason):
        await queue.result(job)
    assert reason in (await queue.find(job)).error and caplog.text.count(reason) == 1


@in_virtual_time
async def test_a_result_that_a_quota_rejects_finishes_its_job_once(node, caplog):
    queue = AsyncQueue(node.client, "a/jobs")
    job = await queue.put("payload")
    limit_to_usage(node)
    assert await finish_with(queue, b"x" * 10_000) == 1
    with pytest.raises(ResultLost, match="quota exceeded"):
        await queue.result(job)
    assert caplog.text.count("is not kept: quota exceeded") == 1


@in_virtual_time
async def test_a_purge_of_results_keeps_jobs_newer_results_and_foreign_keys(node, monkeypatch):
    monkeypatch.setattr("zraft.recipes.queue.admin.purge.MAX_LIST", 2)
    queue = AsyncQueue(node.client, "a/jobs")
    for _ in range(5):
        await queue.put("old")
    await finish_with(queue, "answer")
    purge = Purge(awaited(node.client), b"a/jobs", "done", await node.client.set("a/jobs/.results/notes", ""))
    newer = await queue.put("newer")
    await finish_with(queue, "answer")
    await queue.put("waiting")
    limit_to_usage(node)
    while await purge.remove_page():
        pass
    assert (purge.removed, purge.foreign, await queue.size(), await queue.result(newer)) == (5, 1, 1, b"answer")
    assert len(await node.client.range("a/jobs/.results/")) == 2


@in_virtual_time
async def test_a_waiter_learns_of_a_dead_letter_and_of_a_cancellation_at_once(node):
    queue = AsyncQueue(node.client, "jobs", max_attempts=3, retry_delay=0)
    failing, canceled = [asyncio.create_task(queue.result(await queue.put("job", delay=each))) for each in (0, 60)]
    for attempt in range(3):
        await asyncio.sleep(0.5)
        await fail(queue, f"attempt\n{attempt}")
    with pytest.raises(JobFailed, match=r"is a dead letter: ValueError: attempt\\n2$"):
        await asyncio.wait_for(failing, 0.1)
    (item,) = await node.client.range("jobs/items/")
    assert await queue.cancel(item.key.removeprefix(b"jobs/items/").decode())
    with pytest.raises(JobNotFound, match="canceled"):
        await asyncio.wait_for(canceled, 0.1)


@in_virtual_time
async def test_results_expire_and_share_leases(node):
    queue = AsyncQueue(node.client, "jobs")
    jobs = [await queue.put("job") for _ in range(20)]
    await finish_with(queue, "answer", keep_results=10)
    assert len({each.lease for each in await node.client.range("jobs/.results/")}) == 2
    await expire(node, 9900)
    assert [await queue.result(job, 0) for job in jobs] == [b"answer"] * 20
    await expire(node, 1200)
    assert not await node.client.range("jobs/")
    with pytest.raises(JobNotFound, match="its result has expired"):
        await queue.result(jobs[0])


@in_virtual_time
async def test_a_job_that_finishes_without_keep_results_is_not_found(node):
    queue = AsyncQueue(node.client, "jobs")
    waiting = asyncio.create_task(queue.result(await queue.put("job")))
    await finish_with(queue, "answer", keep_results=None)
    with pytest.raises(JobNotFound, match="finished without keep_results"):
        await waiting


@pytest.mark.parametrize("timeout", [0, 20])
@in_virtual_time
async def test_a_wait_reads_once_and_times_out(node, timeout):
    queue = AsyncQueue(node.client, "jobs")
    job = await queue.put("job")
    kinds, began = record_requests(node), node.now
    with pytest.raises(ResultTimeout, match="has not finished in time") as raised:
        await queue.result(job, timeout)
    assert isinstance(raised.value, TimeoutError) and isinstance(raised.value, zraft.ZraftError)
    assert node.now - began == pytest.approx(timeout, abs=0.1) and kinds.count(RequestKind.READ) == 1


@in_virtual_time
async def test_a_wait_survives_an_outage_and_a_compaction(node):
    queue = AsyncQueue(node.client, "jobs")
    job = await queue.put("job")
    node.is_down = node.holds_watches = True
    waiting = asyncio.create_task(queue.result(job))
    await asyncio.sleep(10)
    node.is_down = False
    await asyncio.sleep(5)
    await finish_with(queue, "answer")
    await node.client.compact_history(await node.client.set("tick", ""))
    assert not waiting.done()
    node.holds_watches = False
    assert await waiting == b"answer"


@in_virtual_time
async def test_results_are_not_jobs(node):
    queue, client = AsyncQueue(node.client, "jobs"), awaited(node.client)
    job = await queue.put("job")
    await finish_with(queue, "answer")
    await queue.put("another")
    assert await queue.counts() == QueueCounts(1, 0, 0, 0)
    assert {name: each.counts.waiting for name, each in (await summarize_all(client, b"")).items()} == {b"jobs": 1}
    purge = Purge(client, b"jobs", None, await node.client.revision())
    await purge.remove_page()
    await purge.sweep()
    assert (purge.removed, purge.foreign, await queue.result(job)) == (1, 0, b"answer")


@pytest.mark.parametrize("duration", [0, 0.5, True, "1h"])
@in_virtual_time
async def test_keep_results_must_be_a_ttl(node, duration):
    with pytest.raises((zraft.InvalidRequest, TypeError), match="keep_results"):
        await finish_with(AsyncQueue(node.client, "jobs"), None, keep_results=duration)
