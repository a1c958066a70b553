"""`put(priority=)`."""

import asyncio
from datetime import UTC, datetime
from itertools import product

import pytest

from tests.unit.recipes.queue.working import Failing, Handler, run_for
from tests.unit.recipes.virtual_node import in_virtual_time
from zraft.protocol.key_layout import due_ns_of, priority_of, stamp
from zraft.recipes import AsyncQueue, JobStatus
from zraft.recipes.adapters import awaited
from zraft.recipes.queue import layout
from zraft.recipes.queue.admin.requeue import requeue
from zraft.recipes.queue.admin.summaries import summarize_one
from zraft.statemachine import quota

UNIX_NS = 1_767_000_000 * 10**9


def new_queue(node, **options):
    """Virtual time starts in 1970, which would put every job ahead of the urgent ones."""
    layout.time.time_ns = lambda: UNIX_NS + round(node.now * 1e9)  # the clock of this test only
    return AsyncQueue(node.client, "jobs", **options)


async def values(queue):
    found = []
    while job := await queue.take(0):
        async with job:
            found.append(job.value.decode())
    return found


@in_virtual_time
async def test_higher_priorities_start_first_and_each_keeps_its_order_within_one_instant(node):
    queue = new_queue(node)
    jobs = list(product(range(4), (0, 9, 1, 5)))
    await node.client.txn([], [queue.put_operation(f"{each}.{number}", priority=each) for number, each in jobs])
    await node.client.transact(lambda t: asyncio.sleep(0, queue.put_in(t, "5.4", priority=5)))
    expected = "9.0 9.1 9.2 9.3 5.0 5.1 5.2 5.3 5.4 1.0 1.1 1.2 1.3 0.0 0.1 0.2 0.3"
    assert await values(queue) == expected.split()


@pytest.mark.parametrize("backlog", [50, pytest.param(100_000, marks=pytest.mark.repetition)])
@in_virtual_time
async def test_a_busy_worker_starts_an_urgent_job_next(node, backlog):
    queue = new_queue(node)
    await node.client.set_many({queue._layout.items + queue._layout.new_name(): "0" for _ in range(backlog)})
    started = []

    async def handle(job):
        started.append(job.value)
        if len(started) == 3:
            await queue.put("urgent", priority=1)
        elif len(started) == 5:
            queue.stop()

    await queue.work(handle)
    assert started == [b"0", b"0", b"0", b"urgent", b"0"]


@in_virtual_time
async def test_a_delayed_urgent_job_hides_nothing_and_starts_first_once_it_is_due(node):
    queue = new_queue(node)
    for _ in range(40):  # enough for the node's index of unavailable jobs
        await queue.put("-1", priority=9, delay=600)
    await queue.put("99", priority=4, delay=2.5)
    for number in range(5):
        await queue.put(str(number))
    handler = Handler(seconds=1)
    await run_for(node, queue, 7, handler)
    assert handler.values == [0, 1, 2, 99, 3, 4]


@in_virtual_time
async def test_the_priority_survives_retries_a_crash_the_dead_letters_and_a_requeue(node):
    queue = new_queue(node, retry_delay=0, max_attempts=5)
    await queue.put("lower", priority=6)
    job_id = await queue.put("urgent", priority=7)
    for attempt in range(1, 6):
        job = await queue.take(0)
        assert (job.id, job.attempts) == (job_id, attempt)
        if attempt != 3:
            await job.give_back(delay=600 if attempt == 4 else 0)
        await node.client.delete_prefix("jobs/claims/")  # which crashes the job, or ends its delay
    assert (await queue.find(job_id)).state == "dead"
    await (await queue.dead_letters.take(0)).give_back(delay=1)
    await node.client.delete_prefix("jobs/dead/claims/")
    await queue.put("equal", priority=7)
    await requeue(awaited(node.client), b"jobs", [job_id.encode()])
    assert await queue.find(job_id) == JobStatus("waiting", 0, "the worker crashed, or lost its claim")
    assert await values(queue) == ["equal", "urgent", "lower"]


@in_virtual_time
async def test_an_urgent_retry_whose_delay_a_quota_rejects_holds_up_nothing_and_is_not_early(node, monkeypatch):
    queue = new_queue(node, retry_delay=5.3, max_attempts=2)
    await queue.put("good")
    job_id = await queue.put("bad", priority=9)
    monkeypatch.setattr(quota, "MAX_LEASES", 0)
    monkeypatch.setattr(quota, "RESERVE_LEASES", 2)
    node.store.machine.set_quota(10**6)
    handler = Failing(node)
    await run_for(node, queue, 9, handler)
    assert handler.times[b"good"][0] < 1 and len(handler.gaps) == 1 and handler.gaps[0] >= 5.3
    assert (await queue.find(job_id)).state == "dead"


@pytest.mark.parametrize("oldest", [0, 3, 9])
@in_virtual_time
async def test_the_age_of_a_queue_is_that_of_its_oldest_job(node, oldest):
    queue = new_queue(node)
    await queue.put("old", priority=oldest)
    await asyncio.sleep(20)
    for priority in (0, 3, 9):
        await queue.put("new", priority=priority)
    assert (await summarize_one(awaited(node.client), b"jobs")).oldest_due_seconds == pytest.approx(20, abs=0.1)


@pytest.mark.parametrize("year", [1970, 1972, 1980, 1990, 2000, 2001, 2026, 2100, 2300])
def test_a_job_from_a_reset_or_wrong_clock_has_no_priority(year):
    due_ns = int(datetime(year, 1, 1, tzinfo=UTC).timestamp()) * 10**9
    name = b"%016x-0123abcd" % due_ns
    assert (priority_of(name), due_ns_of(name)) == (0, due_ns)


def test_the_stored_form_of_a_priority_never_changes_and_fits_any_delay():
    assert [stamp(UNIX_NS, each) for each in (9, 1)] == [b"0b064713bf517000", b"0b864713bf517000"]
    jobs = layout.Layout(b"jobs")
    name = jobs.later_position(jobs.new_name(1), layout.MAX_DELAY)
    assert layout.is_id(name) and priority_of(name) == 1
