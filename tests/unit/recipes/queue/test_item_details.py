"""What a program can learn of a job, and how it puts one off. In virtual time, which starts in 1970."""

import asyncio

import pytest

from tests.unit.recipes.queue.working import run_for
from tests.unit.recipes.virtual_node import in_virtual_time
from zraft import InvalidRequest
from zraft.recipes import AsyncQueue
from zraft.recipes.adapters import awaited
from zraft.recipes.queue.admin.summaries import summarize_one


def times(job):
    moments = job.added_at, job.due_at, getattr(job, "finished_at", None)
    return [each and int(each.timestamp() + 0.3) for each in moments]


@pytest.mark.parametrize("priority", [0, 7])
@pytest.mark.parametrize("ends_well", [True, False])
@in_virtual_time
async def test_find_and_the_running_job_have_its_payload_priority_and_times(node, priority, ends_well):
    queue, seen = AsyncQueue(node.client, "jobs", retry_delay=3, max_attempts=2), []
    await asyncio.sleep(10)
    node.store.time_ms = 10_000
    job_id = await queue.put("payload", priority=priority, delay=5)
    status = await queue.find(job_id)
    assert (status.state, status.value, status.priority, times(status)) == (
        "delayed",
        b"payload",
        priority,
        [10, 15, None],
    )

    async def handle(job):
        running = await queue.find(job_id)
        assert (job.queue, job.priority, running.value, times(running)) == ("jobs", priority, job.value, times(job))
        seen.append(times(job))
        if job.attempts == 1 or not ends_well:
            raise ValueError

    await run_for(node, queue, 12, handle, keep_results=60)
    assert seen == [[10, 15, None], [10, 18, None]]
    status = await queue.find(job_id)
    assert (status.state, status.value) == (("done", None) if ends_well else ("dead", b"payload"))
    assert (status.priority, times(status), status.added_at.utcoffset().seconds) == (priority, [10, None, 18], 0)
    await queue.purge("done" if ends_well else "dead")
    assert await node.client.range("jobs/") == []


@in_virtual_time
async def test_a_job_that_is_put_off_neither_fails_nor_holds_up_others(node, caplog):
    queue, seen = AsyncQueue(node.client, "jobs", max_attempts=1), []
    throttled, _ = await queue.put("throttled"), await queue.put("other")

    async def handle(job):
        seen.append((job.value, job.attempts, job.error, int(node.now)))
        if job.id == throttled and len(seen) < 4:
            assert await job.release(delay=2)
            summary = await summarize_one(awaited(node.client), b"jobs")
            assert (summary.failing, summary.counts.delayed, (await queue.find(job.id)).attempts) == (0, 1, 0)

    await run_for(node, queue, 6, handle)
    assert seen == [
        (b"throttled", 1, None, 0),
        (b"other", 1, None, 0),
        (b"throttled", 1, None, 2),
        (b"throttled", 1, None, 4),
    ]
    assert await node.client.range("jobs/") == [] and not [each for each in caplog.records if each.levelno > 20]


@pytest.mark.parametrize(("has_crashed", "delay"), [(False, 0.1), (True, 5)])
@in_virtual_time
async def test_putting_a_job_off_keeps_its_attempts_and_error_and_lines_it_up_when_due(node, has_crashed, delay):
    queue = AsyncQueue(node.client, "jobs")
    await queue.put("job")
    job = await queue.take(0)
    await (node.client.delete_prefix("jobs/claims/") if has_crashed else job.give_back())
    job = await queue.take(0)
    for invalid in (-1, "soon", float("nan")):
        with pytest.raises((InvalidRequest, TypeError)):
            await job.release(delay=invalid)
    assert await job.release(delay=delay)
    assert (await queue.counts()).delayed == 1
    await queue.put("due earlier")
    await node.client.delete_prefix("jobs/claims/")
    assert (await queue.take(0)).value == b"due earlier"
    again = await queue.take(0)
    assert (again.id, again.attempts, again.error) == (job.id, 2, job.error)


@in_virtual_time
async def test_reject_takes_an_exception_and_refuses_a_dead_letter(node):
    queue = AsyncQueue(node.client, "jobs")
    job_id = await queue.put("job")
    assert await (await queue.take(0)).reject(KeyError("customer"))
    letter = await queue.dead_letters.take(0)
    with pytest.raises(InvalidRequest, match="already a dead letter"):
        await letter.reject("again")
    assert await letter.release(delay=60)
    status = await queue.find(job_id)
    assert (status.state, status.attempts, status.error) == ("dead", 1, "KeyError: 'customer'")


@in_virtual_time
async def test_a_plain_function_that_returns_has_done_its_job(node):
    queue, sent = AsyncQueue(node.client, "jobs"), []
    job_id = await queue.put("job")
    await queue.work(lambda job: sent.append(job.id) or "sent", until_empty=True, keep_results=60)
    assert (sent, await queue.result(job_id)) == ([job_id], b"sent")
