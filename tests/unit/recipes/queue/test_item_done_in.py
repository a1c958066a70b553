"""`job.done_in`: a job's effect and its acknowledgment are one transaction."""

import asyncio
from concurrent.futures import ThreadPoolExecutor
from functools import partial

import pytest

import zraft
from tests.unit.recipes.queue.filling import filled
from tests.unit.recipes.virtual_node import in_virtual_time
from zraft.protocol.limits import MAX_LIST
from zraft.recipes import AsyncLock, AsyncQueue, JobStatus, Queue, ResultLost


async def apply(job, transaction, result=...):
    transaction.set_json("count", await transaction.get_json("count", default=0) + 1)
    job.done_in(transaction, result)


async def taken(node, **options):
    queue = AsyncQueue(node.client, "jobs", **options)
    await queue.put("job")
    return queue, await queue.take(0)


@in_virtual_time
async def test_only_the_attempt_that_commits_acknowledges(node, caplog):
    queue = AsyncQueue(node.client, "jobs", retry_delay=0)
    job_id = await queue.put("job")
    seen = []

    async def handler(job):
        async def update(transaction):
            await apply(job, transaction, "paid")
            seen.append(await queue.size())
            if len(seen) == 1:
                raise ValueError("before the commit")
            if len(seen) == 2:
                await node.client.set("count", "10")  # a conflict

        await asyncio.sleep(1)  # until the claim is watched
        await node.client.transact(update)
        await asyncio.sleep(1)
        seen.append(job.lost)

    await queue.work(handler, until_empty=True, keep_results=60)
    assert seen == [1, 1, 1, False] and await node.client.get("count") == b"11"
    assert (await queue.result(job_id), await queue.find(job_id)) == (b"paid", JobStatus("done", 2, None))
    assert len(await node.client.range("jobs/")) == 2  # the result and its time, but no record
    assert [each.levelname for each in caplog.records if each.levelno > 20] == ["ERROR"]


@pytest.mark.parametrize("then", ["raises", "returns"])
@in_virtual_time
async def test_nothing_after_the_commit_runs_the_job_again(node, caplog, then):
    queue = AsyncQueue(node.client, "jobs", max_attempts=1)
    job_id = await queue.put("job")

    async def handler(job):
        await node.client.transact(partial(apply, job, result="first"))
        if then == "raises":
            raise ValueError("too late")
        return "second"

    await queue.work(handler, until_empty=True, keep_results=60)
    assert (await node.client.get("count"), await queue.result(job_id)) == (b"1", b"first")
    assert ("too late" in caplog.text) == (then == "raises") and "is not kept" not in caplog.text
    assert "dead letter" not in caplog.text


@pytest.mark.parametrize("end", ["done", "done_in"])
@in_virtual_time
async def test_a_value_that_is_returned_after_the_acknowledgment_is_not_reported_as_none(node, end):
    queue = AsyncQueue(node.client, "jobs")
    job_id = await queue.put("job")

    async def handler(job):
        async def update(transaction):
            job.done_in(transaction)

        await (job.done() if end == "done" else node.client.transact(update))
        return "too late"

    await queue.work(handler, until_empty=True, keep_results=60)
    with pytest.raises(ResultLost, match="is done, .* pass the result to `done_in`"):
        await queue.result(job_id)
    assert await queue.find(job_id) == JobStatus("done", 1, None)


@pytest.mark.parametrize("result", [None, b"paid"])
@in_virtual_time
async def test_the_result_of_a_job_that_a_retry_has_moved_is_kept_under_its_id(node, result):
    queue = AsyncQueue(node.client, "jobs", retry_delay=0)
    job_id = await queue.put("job")

    async def handler(job):
        if job.attempts < 3:  # only the first retry keeps the position
            raise ValueError("not yet")
        await node.client.transact(partial(apply, job, result=result))

    await queue.work(handler, until_empty=True, keep_results=60)
    assert await queue.result(job_id) == result


@pytest.mark.parametrize("is_applied", [False, True])
@in_virtual_time
async def test_an_unknown_outcome_applies_the_effect_once(node, is_applied):
    queue = AsyncQueue(node.client, "jobs")
    job_id = await queue.put("job")
    respond, errors = node._respond, []

    async def handler(job):
        async def update(transaction):
            await apply(job, transaction, "paid")
            if job.attempts == 1:
                node._respond = lambda *_: None
                node.store.write = node.store.write if is_applied else lambda _: b""

        try:
            await node.client.transact(update)
        except zraft.OutcomeUnknown as error:
            errors.append(error)
            raise
        finally:
            node._respond = respond
            vars(node.store).pop("write", None)

    await queue.work(handler, until_empty=True, keep_results=60)
    assert len(errors) == 1 and await node.client.get("count") == b"1"
    assert await queue.result(job_id) == b"paid"


@in_virtual_time
async def test_a_lost_job_writes_nothing_and_costs_no_lock(node):
    queue, job = await taken(node)
    node.holds_watches = True
    await node.client.delete_prefix("jobs/claims/")
    async with AsyncLock(node.client, "lock") as lock:
        with pytest.raises(zraft.LockLost):
            await node.client.transact(partial(apply, job), fence=lock)
        assert job.lost and not lock.lost
    assert (await node.client.get("count"), await queue.size()) == (None, 1)


@in_virtual_time
async def test_a_lost_lock_costs_no_job_and_its_claim_is_still_watched(node):
    _, job = await taken(node)
    lock = AsyncLock(node.client, "lock")
    await lock.acquire()
    await node.client.delete_prefix("lock/")
    with pytest.raises(zraft.LockLost):
        await node.client.transact(partial(apply, job), fence=lock)
    assert lock.lost and not job.lost
    await node.client.delete_prefix("jobs/claims/")
    await asyncio.sleep(1)
    assert job.lost


@in_virtual_time
async def test_several_jobs_end_together_and_only_once(node):
    (queue, first), (_, second) = await taken(node), await taken(node)

    async def update(transaction):
        for job in (first, second, first):
            await apply(job, transaction)

    await node.client.transact(update, fence=first)
    assert not await node.client.range("jobs/") and not await first.done()
    with pytest.raises(zraft.LockLost):
        await node.client.transact(update)
    assert await node.client.get("count") == b"3"
    leases = len(node.store.machine.contents.leases)
    await queue.put("next")
    async with await queue.take(0):
        assert len(node.store.machine.contents.leases) == leases


def test_any_namespace_that_contains_the_queue_can_acknowledge(client, other):
    queue = Queue(client.namespace("shop/eu/"), "jobs")
    queue.put("job")
    with queue.take(0) as job:
        with pytest.raises(zraft.InvalidRequest, match="outside the transaction's namespace"):
            client.namespace("bank/").transact(job.done_in)
        with pytest.raises(zraft.InvalidRequest, match="the function has returned"):
            job.done_in(client.transact(lambda transaction: transaction))
        with pytest.raises(TypeError, match="expected the transaction"):
            job.done_in(client)
        other.namespace("shop/").transact(job.done_in)
        assert not client.range("shop/")


def handle(endpoint, prefix, job):
    if job.value == b"unpicklable":
        return lambda: None
    if job.value == b"returns":
        return "returned"
    with zraft.Client([endpoint]) as own:
        shop = own.namespace(prefix.removeprefix(own.namespace_prefix))
        shop.transact(lambda t: (t.set("effect", job.id), job.done_in(t, "committed")))
    assert not job.lost
    return None


@pytest.mark.slow
@pytest.mark.parametrize("isolate", [False, True])
def test_threads_and_child_processes_keep_results(node, client, caplog, isolate):
    shop = client.namespace("shop/")
    queue = Queue(shop, "jobs", max_attempts=1)
    commits, returns, unpicklable = map(queue.put, ["commits", "returns", "unpicklable"])
    handler = partial(handle, node.endpoint, shop.namespace_prefix)
    with ThreadPoolExecutor() as pool:
        results = pool.map(queue.result, [commits, returns])
        queue.work(handler, isolate=isolate, until_empty=True, keep_results=60)
        assert list(results) == [b"committed", b"returned"]
    with pytest.raises(ResultLost, match="not function"):
        queue.result(unpicklable)
    assert shop.get("effect") == commits.encode()
    assert len([each for each in caplog.records if each.levelno > 20]) == 1


@pytest.mark.parametrize(
    ("keep", "result", "kind", "text"),
    [(None, "paid", zraft.InvalidRequest, "keep_results"), (None, None, zraft.InvalidRequest, "keep_results"),
     (60, {}, TypeError, "not dict"), pytest.param(60, bytes(2**21), zraft.InvalidRequest, "the limit", id="large")],
)  # fmt: skip
@in_virtual_time
async def test_a_result_that_cannot_be_kept_raises_before_the_commit(node, keep, result, kind, text):
    queue = AsyncQueue(node.client, "jobs", max_attempts=1)
    job_id = await queue.put("job")

    async def handler(job):
        await node.client.transact(partial(apply, job, result=result))

    await queue.work(handler, until_empty=True, keep_results=keep)
    status = await queue.find(job_id)
    assert status.state == "dead" and kind.__name__ in status.error and text in status.error
    assert await node.client.get("count") is None


@pytest.mark.parametrize("is_purged", [False, True])
@in_virtual_time
async def test_results_share_leases_and_replace_one_that_has_ended(node, is_purged):
    queue = AsyncQueue(node.client, "jobs", max_attempts=1)
    jobs = [await queue.put("job") for _ in range(10)]

    async def handler(job):
        if is_purged and job.id == jobs[5]:
            await node.client.delete_prefix("jobs/.results/")
        await node.client.transact(partial(apply, job, result="x" * 100))

    await queue.work(handler, until_empty=True, keep_results=600)
    assert [await queue.result(job) for job in jobs[5:]] == [b"x" * 100] * 5
    assert len({each.lease for each in await node.client.range("jobs/.results/")}) <= 2
    assert await node.client.get("count") == b"10"


@in_virtual_time
async def test_a_job_without_a_result_takes_only_its_two_deletions_of_the_limit_on_writes(node):
    queue = await filled(node, ["job"] * (MAX_LIST // 2))
    jobs = [await queue.take(0) for _ in range(MAX_LIST // 2)]

    async def update(transaction):
        for job in jobs:
            job.done_in(transaction)

    await node.client.transact(update)
    assert await queue.size() == 0
