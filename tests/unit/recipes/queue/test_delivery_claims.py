"""A job starts only while its claim is held, and each claim ends exactly once."""

import asyncio

import pytest

import zraft
from tests.unit.recipes.queue import children
from tests.unit.recipes.queue.working import Handler, filled, remaining
from tests.unit.recipes.virtual_node import in_virtual_time
from zraft.client.leases import Loss
from zraft.client.waiting import finish
from zraft.recipes import Queue
from zraft.recipes.queue.delivery import Delivery
from zraft.recipes.queue.intake import Intake
from zraft.recipes.queue.isolation.parent import _ChildCaller
from zraft.recipes.queue.runners import _TaskCaller, _ThreadCaller

pytestmark = pytest.mark.slow
jobs = children.jobs


def lose_once(monkeypatch, owner, name, after=False):
    """Let a lease time out before or after the first call of a method, as in a pause. Its claim survives."""
    original = getattr(owner, name)

    async def losing(self, *arguments):
        monkeypatch.setattr(owner, name, original)
        result = await original(self, *arguments) if after else None
        (self if owner is Delivery else arguments[0])._claim.lease._kept.lose(Loss.TIMED_OUT)
        return result if after else await original(self, *arguments)

    monkeypatch.setattr(owner, name, losing)


async def claims(node):
    return [entry.key for entry in await node.client.range("jobs/claims/")]


# ---- the start


@pytest.mark.parametrize("step", ["load", "start"])
@in_virtual_time
async def test_take_tries_again_if_a_crashed_job_is_lost_while_it_is_prepared(node, step, monkeypatch, caplog):
    queue = await filled(node, 1)
    await node.client.delete(f"jobs/claims/{(await queue.take()).id}")
    lose_once(monkeypatch, Delivery, step, after=True)
    job = await queue.take()
    assert (job.lost, job.attempts) == (False, 2)
    assert caplog.text.count("lost its claim before it could start") == 1


@in_virtual_time
async def test_a_crashed_job_does_not_start_if_its_record_shows_that_the_claim_is_gone(node, monkeypatch):
    async def start(self, original=Delivery.start):
        monkeypatch.setattr(Delivery, "start", original)
        await node.client.delete_prefix("jobs/claims/")
        await original(self)

    queue = await filled(node, 1)
    await node.client.delete(f"jobs/claims/{(await queue.take()).id}")
    node.holds_watches = True
    monkeypatch.setattr(Delivery, "start", start)
    assert await (await queue.take()).done()


@pytest.mark.parametrize("ending", ["timeout", "close"])
@in_virtual_time
async def test_take_ends_in_time_although_it_keeps_losing_a_crashed_job(node, ending, monkeypatch, caplog):
    async def start(self, delivery, deadline):
        await (queue.close() if ending == "close" else asyncio.sleep(1))
        delivery._claim.lease._kept.lose(Loss.TIMED_OUT)

    queue = await filled(node, 1)
    monkeypatch.setattr(Intake, "start", start)
    if ending == "timeout":
        assert await queue.take(1.5) is None and node.now < 2.5
    else:
        with pytest.raises(zraft.Closed):
            await queue.take(0)
        assert "before it could start" not in caplog.text


@in_virtual_time
async def test_a_task_does_not_start_a_job_that_is_lost_at_the_last_moment(node, monkeypatch):
    queue, states = await filled(node, 1, max_attempts=1), []

    async def call(self, delivery, original=_TaskCaller.call):
        monkeypatch.setattr(_TaskCaller, "call", original)
        asyncio.get_running_loop().call_soon(delivery._claim.lease._kept.lose, Loss.TIMED_OUT)
        return await original(self, delivery)

    async def handle(job):
        states.append((job.lost, job.attempts))

    monkeypatch.setattr(_TaskCaller, "call", call)
    await queue.work(handle, until_empty=True)
    assert states == [(False, 1)]


def test_a_thread_does_not_start_a_job_that_is_lost_at_the_last_moment(client, monkeypatch):
    queue, states = children.filled(client, "job"), []
    lose_once(monkeypatch, _ThreadCaller, "call")
    queue.work(lambda job: states.append((job.lost, job.attempts)), until_empty=True)
    assert states == [(False, 1)]


def test_a_child_does_not_start_a_job_that_is_lost_at_the_last_moment(client, jobs, monkeypatch):
    lose_once(monkeypatch, _ChildCaller, "call")
    queue = children.filled(client, "healthy")
    queue.work(jobs, isolate=True, until_empty=True)
    assert len(jobs.notes("healthy")) == 1 and queue.dead_letters.size() == 0


# ---- the end


@pytest.mark.parametrize("late_end", ["acknowledge", "put_back", "give_up"])
@in_virtual_time
async def test_a_timeout_that_crosses_done_leaves_the_next_job_alone(node, late_end):
    queue = await filled(node, 2)
    first = await queue.take()
    lease = first._delivery._claim.lease
    done = asyncio.create_task(first.done())
    await asyncio.sleep(0)
    withdrawn = first._delivery.withdraw()
    assert await done
    second = await queue.take()
    assert second._delivery._claim.lease is lease
    await getattr(withdrawn, late_end)()
    await asyncio.sleep(1)
    assert not second.lost and len(await claims(node)) == 1
    await node.client.delete_prefix("jobs/claims/")
    await asyncio.sleep(1)
    assert second.lost, "its claim must still be watched"


def test_a_thread_that_is_timed_out_during_done_costs_no_other_job_its_claim(client, monkeypatch):
    """The handler's response arrives, another job takes its lease, and only then is the timeout recorded."""
    queue, other = Queue(client, "jobs"), []
    queue.put("first")
    queue.put("second")
    first = queue.take()
    send = client.txn

    def txn(*arguments, **options):
        monkeypatch.setattr(client, "txn", send)
        other.append(first._delivery.withdraw())
        return send(*arguments, **options)

    monkeypatch.setattr(client, "txn", txn)
    assert first.done()
    with queue.take() as second:
        assert not finish(other[0].fail("timed out"))
        assert not second.lost
    assert queue.size() == 0


@in_virtual_time
async def test_a_claim_that_turns_out_to_be_gone_leaves_no_lease(node):
    job = await (await filled(node, 1)).take()
    node.holds_watches = True
    await node.client.delete_prefix("jobs/claims/")
    assert not await job.done()
    await asyncio.sleep(0.1)
    assert job.lost and await node.client.leases() == []


@pytest.mark.parametrize("interruption", ["cancel", "outage"])
@in_virtual_time
async def test_an_interrupted_close_still_ends_every_claim(node, interruption):
    queue = await filled(node, 3, ttl=3600)
    taken = [await queue.take() for _ in range(3)]
    node.is_down = interruption == "outage"
    closing = asyncio.create_task(queue.close())
    await asyncio.sleep(0 if interruption == "cancel" else 3)
    closing.cancel()
    node.is_down = False
    await asyncio.sleep(5)
    assert all(job.lost for job in taken) and await claims(node) == []


@in_virtual_time
async def test_a_take_that_is_canceled_while_it_puts_a_job_back_ends_the_claim(node, monkeypatch):
    async def never(*_):
        taking.cancel()
        await asyncio.sleep(1000)

    queue = await filled(node, 1, ttl=3600)
    monkeypatch.setattr(Intake, "_owes_delay", lambda *_: True)
    monkeypatch.setattr("zraft.recipes.queue.intake.seconds_until_due", lambda _: 5)
    monkeypatch.setattr("zraft.recipes.queue.delivery.Delivery._move", never)
    taking = asyncio.create_task(queue.take())
    await asyncio.sleep(1)
    assert taking.cancelled() and await claims(node) == []


@in_virtual_time
async def test_work_that_is_canceled_twice_ends_every_claim(node):
    queue = await filled(node, 2, ttl=3600, max_attempts=2)
    first, crashed = await queue.take(), await queue.take()
    await first.give_back()
    work = asyncio.create_task(queue.work(handler := Handler(1000), concurrency=2))
    await asyncio.sleep(1)
    await node.client.delete(f"jobs/claims/{crashed.id}")
    await asyncio.sleep(1)
    assert len(await claims(node)) == 2, "the crashed job must be waiting to run alone"
    for _ in range(2):
        work.cancel()
        await asyncio.sleep(0)
    await asyncio.sleep(1)
    assert handler.values == [0] and await claims(node) == []


@pytest.mark.parametrize("has_job", [False, True])
@pytest.mark.parametrize("in_background", [False, True])
@in_virtual_time
async def test_a_lease_that_has_run_out_is_not_revoked(node, has_job, in_background):
    """A restored cluster may have given its id to another client."""
    queue = await filled(node, 1, ttl=1)
    job = await queue.take()
    lease = job._delivery._claim.lease
    if not has_job:
        await job.done()
    node.pause(3)
    await asyncio.sleep(0)
    await node.client.revoke_lease(lease.id)
    await node.client.grant_lease(60, lease.id)
    await (queue._intake.close(0) if in_background else queue.close())
    await asyncio.sleep(1)
    assert [each.id for each in await node.client.leases()] == [lease.id]


@in_virtual_time
async def test_a_claim_that_survives_a_long_outage_is_deleted_after_it(node):
    queue = await filled(node, 1, ttl=1)
    async with await queue.take() as job:
        node.is_down = True
        await asyncio.sleep(3)
    assert job.lost
    await asyncio.sleep(30)
    node.is_down = False
    await asyncio.sleep(10)
    assert await remaining(queue) == [(0, 2)]
