"""An accepted job can always finish, whatever is full. In virtual time."""

import asyncio
from collections import defaultdict
from random import Random

import pytest

from tests.unit.client.fake_node import Store
from tests.unit.recipes.queue.working import Failing, follow_the_clock, run_for
from tests.unit.recipes.virtual_node import VirtualNode, in_virtual_time, limit_to_usage
from zraft import QuotaExceeded
from zraft.recipes import AsyncLock, AsyncQueue, JobFailed, ResultLost
from zraft.statemachine import quota
from zraft.statemachine.machine import StateMachine

pytestmark = pytest.mark.slow

ENDS = ["return", "return", "done_in", "done_in", "reject"]
INTERRUPTIONS = ["raise", "raise", "give_back", "release", "put off", "crash"]


def fill(node):
    """Leave no byte to the prefix or the store, however much has been freed."""
    limit_to_usage(node)
    node.store.machine.set_quota(node.store.machine.contents.used_bytes)


def remove_leases_and_reserves(patch):
    for limit in ("MAX_LEASES", "RESERVE_LEASES"):
        patch.setattr(quota, limit, 0)
    patch.setattr(quota, "reserve_bytes", lambda _: 0)


async def run_mix(node, seed, patch):
    """Return what became of each job. With `patch`, everything is full as soon as the jobs are added."""
    rng, ids, plans, deliveries, due = Random(seed), [], [], defaultdict(list), {}
    queue = AsyncQueue(node.client, "a/jobs", retry_delay=lambda attempts: attempts // 2, max_attempts=4)
    follow_the_clock(node)
    for number in range(24):
        steps = [*rng.choices(INTERRUPTIONS, k=rng.randrange(6)), rng.choice(ENDS)]
        plans.append([(step, "x" * rng.choice([0, 5, 450, 3000]), rng.choice([1, 2.5])) for step in steps])
        options = rng.choice([{}, {}, {"delay": 2}, {"unique": str(number)}])
        ids.append(await queue.put(str(number), priority=rng.choice([0, 0, 4, 9]), **options))
    if patch:
        remove_leases_and_reserves(patch)
        fill(node)
        with pytest.raises(QuotaExceeded):
            await node.client.lease(60)

    async def handle(job):
        number = int(job.value)
        step, text, delay = plans[number][len(deliveries[number])]
        status = await queue.find(ids[number])
        is_on_time = due.get(number, node.now) <= node.now <= due.pop(number, node.now) + 2
        seen = job.id == ids[number], job.attempts, job.priority, (job.error or "")[:25], status.state, is_on_time
        deliveries[number].append(seen)
        if patch:
            fill(node)
        if step in ("give_back", "put off"):
            due[number] = node.now + delay
        match step:
            case "raise":
                raise ValueError(text)
            case "give_back":
                assert await job.give_back(delay=delay)
            case "release" | "put off":
                assert await job.release(delay=delay * (step == "put off"))
            case "crash":
                await node.client.delete(job.held.keys.start.removeprefix(node.client.namespace_prefix))
                await asyncio.sleep(0.3)
            case "reject":
                assert await job.reject(f"hopeless {text}")
            case "done_in":

                async def commit(transaction):
                    job.done_in(transaction, result=text)

                await node.client.transact(commit)
        return text

    await run_for(node, queue, 25, handle, concurrency=6, keep_results=600)
    assert await queue.size() == 0
    outcomes = []
    for number, job_id in enumerate(ids):
        status = await queue.find(job_id)
        try:
            result = await queue.result(job_id)
        except JobFailed:
            result = (status.error or "")[:25]
        except ResultLost:
            result = None
        outcomes.append(((status.state, status.attempts, deliveries[number]), result))
    return outcomes


@pytest.mark.sample(3)
@pytest.mark.parametrize("seed", range(30))
def test_every_job_has_the_outcome_that_it_has_without_a_quota(seed, monkeypatch):
    runs = []
    for patch in (None, monkeypatch):
        node = VirtualNode(Store())

        async def main(node=node, patch=patch):
            runs.append(await run_mix(node, seed, patch))

        node.run(main)
    assert {history[0] for history, _ in runs[0]} == {"done", "dead"}
    for (history, result), (full_history, full_result) in zip(*runs, strict=True):
        assert full_history == history
        assert all(is_own and is_on_time for is_own, *_, is_on_time in history[2])
        assert full_result == result or (full_result is None and len(result) > 400)


@pytest.mark.parametrize("uses_done_in", [False, True])
@pytest.mark.parametrize("size", [20, 400, 500, 2000])
@in_virtual_time
async def test_results_leave_the_reserve_free(node, uses_done_in, size, caplog):
    queue = AsyncQueue(node.client, "a/jobs", max_attempts=1)
    jobs = [await queue.put(b"x" * 30) for _ in range(24)]
    limit_to_usage(node)

    async def handle(job):
        async def commit(transaction):
            job.done_in(transaction, b"x" * size)

        if uses_done_in:
            await node.client.transact(commit)
        return b"x" * size

    await queue.work(handle, until_empty=True, keep_results=600, concurrency=2)
    (usage,) = node.store.machine.usage["prefix_quotas"]
    assert usage["used_bytes"] <= usage["quota_bytes"]
    statuses = [await queue.find(job) for job in jobs]
    assert {each.state for each in statuses} == {"done"}
    lost = sum(each.error == "quota exceeded" for each in statuses)
    assert (bool(lost), caplog.text.count("is not kept")) == (size > 400, lost) and lost < len(jobs)
    async with AsyncLock(node.client, "a/lock"):
        pass


@in_virtual_time
async def test_the_other_writes_of_done_in_can_still_be_rejected(node):
    queue = AsyncQueue(node.client, "a/jobs", max_attempts=1)
    job_id = await queue.put("job")
    limit_to_usage(node)

    async def handle(job):
        async def commit(transaction):
            transaction.set("a/large", bytes(2000))
            job.done_in(transaction, "paid")

        await node.client.transact(commit)

    await queue.work(handle, until_empty=True, keep_results=600)
    with pytest.raises(JobFailed, match="QuotaExceeded"):
        await queue.result(job_id)


@pytest.mark.parametrize("name", ["a/jobs", "a/dead"])
@in_virtual_time
async def test_jobs_become_dead_letters_beside_records_whose_items_were_deleted(node, name):
    queue = AsyncQueue(node.client, name, retry_delay=1, max_attempts=2)
    for _ in range(20):
        await queue.put("deleted", unique=str(node.now))
    await node.client.delete_prefix(f"{name}/items/")
    ids = [await queue.put(value) for value in ("bad", "worse", "good")]
    limit_to_usage(node)
    await run_for(node, queue, 3, Failing(node))
    assert [status and status.state for status in [await queue.find(job) for job in ids]] == ["dead", "dead", None]


@in_virtual_time
async def test_a_job_keeps_its_attempts_while_level_5_has_no_lease_for_its_delay(node, monkeypatch):
    machine = node.store.machine = StateMachine()
    machine.skip(1, 0, 5)
    machine.set_quota(10**6)
    queue = AsyncQueue(node.client, "jobs", retry_delay=60, max_attempts=2)
    job_id = await queue.put("bad")
    monkeypatch.setattr(quota, "MAX_LEASES", 0)
    monkeypatch.setattr(quota, "RESERVE_LEASES", 1)
    handler = Failing(node)
    await run_for(node, queue, 6, handler)
    assert (await queue.find(job_id)).attempts == 0 and min(handler.gaps) >= 1
    with pytest.raises(KeyError):
        async with await queue.take():
            raise KeyError


@pytest.mark.parametrize("max_attempts", [None, 1])
@pytest.mark.parametrize("has_leases", [False, True])
@in_virtual_time
async def test_a_full_queue_loses_no_job_at_level_5_and_drains_at_level_6(node, monkeypatch, max_attempts, has_leases):
    machine = node.store.machine = StateMachine()
    machine.skip(1, 0, 5)
    queue = AsyncQueue(node.client, "a/jobs", retry_delay=2, max_attempts=max_attempts)
    bad = [await queue.put(str(number)) for number in range(5)]
    await queue.put("good")
    if not has_leases:
        remove_leases_and_reserves(monkeypatch)
    fill(node)
    handler, frames = Failing(node), node.frames
    await run_for(node, queue, 6, handler, keep_results=60)
    assert (b"good" in handler.times) == has_leases
    assert None not in [await queue.find(job) for job in bad] and node.frames - frames < 300
    machine.skip(machine.last_applied + 1, int(1000 * node.now), 6)
    await run_for(node, queue, 6, handler, keep_results=60)
    assert len(handler.times[b"good"]) == 1
    assert await queue.dead_letters.size() == (5 if max_attempts else 0)
    assert all(gap >= 2 for gap in handler.gaps)
