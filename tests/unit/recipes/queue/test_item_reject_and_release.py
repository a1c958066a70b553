"""`job.reject()` and `job.release()`."""

import pytest

from tests.unit.recipes.queue.working import filled, remaining
from tests.unit.recipes.virtual_node import in_virtual_time, limit_to_usage
from zraft.recipes import AsyncQueue, JobFailed, JobStatus, Queue, QueueCounts
from zraft.recipes.queue.records import MAX_ERROR_BYTES


async def crash(node, queue):
    job = await queue.take(0)
    await node.client.delete_prefix("jobs/claims/")
    return job


@pytest.mark.parametrize("history", ["new", "moved", "crashed"])
@in_virtual_time
async def test_a_rejected_job_is_a_dead_letter_with_its_id_attempts_and_error(node, history):
    queue = AsyncQueue(node.client, "jobs", retry_delay=0)
    job_id = await queue.put("job")
    attempts = {"new": 1, "moved": 3, "crashed": 2}[history]
    for _ in range(attempts - 1):
        await (crash(node, queue) if history == "crashed" else (await queue.take(0)).give_back())

    async def handle(job):
        assert await job.reject("no such customer")
        return "not a result"

    await queue.work(handle, until_empty=True, keep_results=60)
    assert await queue.find(job_id) == JobStatus("dead", attempts, "no such customer")
    with pytest.raises(JobFailed, match="no such customer"):
        await queue.result(job_id)
    assert all(entry.key.startswith(b"jobs/dead/") for entry in await node.client.range("jobs/"))


def test_the_error_is_the_given_text_or_else_the_handled_exception(client):
    queue = Queue(client, "jobs")
    ids = [queue.put("job") for _ in range(3)]
    try:
        raise KeyError("customer")
    except KeyError:
        with queue.take(0) as job:
            with pytest.raises(TypeError, match="not bytes"):
                job.reject(b"reason")
            assert job.reject()
        assert queue.take(0).reject("\ud800" + "x" * 1000)
    assert queue.take(0).reject()
    handled, long, absent = (queue.find(each).error for each in ids)
    assert (handled, len(long), absent) == ("KeyError: 'customer'", MAX_ERROR_BYTES, None)


@pytest.mark.parametrize("crashes", [0, 1])
@in_virtual_time
async def test_a_released_job_keeps_its_position_and_its_attempts(node, crashes):
    queue = await filled(node, 2, max_attempts=crashes + 1)
    for _ in range(crashes):
        await crash(node, queue)
    for _ in range(5):
        async with await queue.take(0) as job:
            assert (job.value, job.attempts) == (b"0", crashes + 1)
            assert await job.release()
        assert not job.lost and not await job.release()
    assert await remaining(queue) == [(0, crashes + 1), (1, 1)]


@in_virtual_time
async def test_a_former_holder_changes_nothing(node):
    queue = await filled(node, 1)
    former = [await crash(node, queue), await crash(node, queue)]
    async with await queue.take(0):
        assert (await former[0].reject(), await former[1].release()) == (False, False)
        assert await queue.counts() == QueueCounts(waiting=0, delayed=0, claimed=1, dead=0)


@in_virtual_time
async def test_both_work_at_a_full_quota(node):
    queue = AsyncQueue(node.client, "a/jobs")
    job_id = await queue.put("job")
    limit_to_usage(node)
    assert await (await queue.take(0)).release()
    assert await queue.find(job_id) == JobStatus("waiting", 0, None)
    assert await (await queue.take(0)).reject("x" * 400)
    assert (await queue.find(job_id)).state == "dead"
