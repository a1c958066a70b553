"""No timeout that the caller has not set costs a job its attempt, or sends its payload twice."""

import asyncio
from math import inf

import pytest

import zraft
from tests.unit.recipes.queue.working import Handler, filled, owing_name, remaining
from tests.unit.recipes.virtual_node import in_virtual_time
from zraft.client.leases import REVOKE_SECONDS
from zraft.recipes import AsyncQueue

PAYLOAD = b"a large payload"
TRANSFER_SECONDS = 7  # the client's timeout is 2 s


def hold_responses_with_payload(node, seconds=TRANSFER_SECONDS):
    """Apply each claim at once, but let its response arrive only after this time, however often it is asked for."""
    respond, arrives_at = node._respond, {}

    def slowly(request_id, body, *status):
        if PAYLOAD not in body:
            return respond(request_id, body, *status)
        at_us = arrives_at.setdefault(body, int((node.now + seconds) * 1e6))
        node._scheduler.at(max(at_us, node._scheduler.now_us), respond, request_id, body, *status)

    node._respond = slowly


def delay_first_claim(node, seconds):
    """Suspend the program while the response to its first claim is on the way."""
    respond = node._respond

    def late(request_id, body, *status):
        if PAYLOAD in body:
            node.pause(seconds)
            node._respond = respond
        respond(request_id, body, *status)

    node._respond = late


def slow_down_moves(monkeypatch, node):
    """Return a list that receives the time limit of each request that sends a job back, which it then delays."""
    limits, core = [], node.client._runner._core
    submit, send = core.submit, node.send_client

    def recording(request, deadline, *arguments, **options):
        if repr(PAYLOAD) in repr(request.arguments):
            limits.append(deadline)
        return submit(request, deadline, *arguments, **options)

    def slowly(name, to, frame, is_response):
        if PAYLOAD not in frame:
            return send(name, to, frame, is_response)
        node._scheduler.at(int((node.now + TRANSFER_SECONDS) * 1e6), node._serve, frame)
        return True

    monkeypatch.setattr(core, "submit", recording)
    monkeypatch.setattr(node, "send_client", slowly)
    return limits


async def with_large_jobs(node, count, **options):
    queue = AsyncQueue(node.client, "jobs", ttl=60, **options)
    for _ in range(count):
        await queue.put(PAYLOAD)
    return queue


@in_virtual_time
async def test_work_waits_for_a_claim_and_for_the_one_that_an_acknowledgment_makes(node):
    queue = await with_large_jobs(node, 2, max_attempts=1)
    hold_responses_with_payload(node)
    handler = Handler()
    await queue.work(handler, until_empty=True)
    assert [item.attempts for item in handler.items] == [1, 1]


@pytest.mark.parametrize("timeout", [None, 30])
@in_virtual_time
async def test_take_waits_for_a_claim(node, timeout):
    queue = await with_large_jobs(node, 1, max_attempts=1)
    hold_responses_with_payload(node)
    assert (await queue.take(timeout)).attempts == 1


@in_virtual_time
async def test_take_gives_up_a_claim_at_its_own_timeout(node):
    queue = await with_large_jobs(node, 1)
    hold_responses_with_payload(node)
    with pytest.raises(zraft.OutcomeUnknown):
        await queue.take(4)
    assert node.now == pytest.approx(4, abs=0.1)


@in_virtual_time
async def test_close_ends_the_wait_for_a_claim(node):
    queue = await with_large_jobs(node, 1)
    hold_responses_with_payload(node, 1000)
    take = asyncio.create_task(queue.take())
    await asyncio.sleep(5)
    await queue.close()
    with pytest.raises(zraft.Closed, match="the queue was closed"):
        await asyncio.wait_for(take, 0.1)


@in_virtual_time
async def test_a_take_that_is_closed_before_its_claim_sends_none(node):
    queue = await filled(node, 1)
    take = asyncio.create_task(queue.take())
    await asyncio.sleep(0)
    await queue.close()
    with pytest.raises(zraft.Closed):
        await take
    assert [entry.version for entry in await node.client.range("jobs/items/")] == [1]
    assert await node.client.leases() == []


@pytest.mark.parametrize("reason", ["failed", "crashed", "not due", "lost"])
@in_virtual_time
async def test_work_sends_a_job_back_only_once(node, reason, monkeypatch):
    async def fail(item):
        raise ValueError

    queue = await with_large_jobs(node, int(reason != "not due"), max_attempts=1)
    if reason == "crashed":
        await node.client.delete(f"jobs/claims/{(await queue.take()).id}")
    elif reason == "not due":
        await node.client.set(b"jobs/items/" + owing_name(queue, 1000), PAYLOAD)
    elif reason == "lost":
        delay_first_claim(node, 61)
    moves = slow_down_moves(monkeypatch, node)
    work = asyncio.create_task(queue.work(fail))
    await asyncio.sleep(100)
    queue.stop()
    await work
    assert moves == [inf] * (2 if reason == "lost" else 1)  # a lost job returns, and then fails


@pytest.mark.parametrize("job_seconds", [1.5, 1000], ids=["acknowledging", "running"])
@in_virtual_time
async def test_a_stop_in_an_outage_takes_the_grace_period_and_one_timeout(node, job_seconds):
    queue = await filled(node, 2, ttl=60)
    work = asyncio.create_task(queue.work(Handler(job_seconds), grace=6))
    await asyncio.sleep(1)
    node.is_down = True
    await asyncio.sleep(1)
    queue.stop()
    stopped_at = node.now
    await work
    assert node.now - stopped_at == pytest.approx(6 + 2, abs=0.1)
    await asyncio.sleep(1.1)  # the canceled worker revokes its lease


@in_virtual_time
async def test_a_stop_in_an_outage_gives_a_worker_without_a_job_no_grace_period(node):
    queue = await with_large_jobs(node, 1)
    hold_responses_with_payload(node, 1000)
    work = asyncio.create_task(queue.work(Handler(), grace=20))
    await asyncio.sleep(1)
    node.is_down = True
    queue.stop()
    await work
    assert node.now == pytest.approx(1 + 2 + REVOKE_SECONDS, abs=0.1)


@in_virtual_time
async def test_a_stop_puts_back_a_claim_that_arrives_within_the_timeout(node):
    queue = await filled(node, 0, ttl=60)
    await queue.put(b"0")
    send, handler = node._respond, Handler()

    def late(request_id, body, *status):
        at_us = 2_800_000 if b"jobs/items/" in body else 0
        node._scheduler.at(max(at_us, node._scheduler.now_us), send, request_id, body, *status)

    node._respond = late
    work = asyncio.create_task(queue.work(handler, grace=10))
    await asyncio.sleep(1)
    queue.stop()
    await work
    assert not handler.items
    assert await remaining(queue) == [(0, 1)]


@pytest.mark.parametrize("claims_expire", [False, True])
@in_virtual_time
async def test_take_ends_at_its_timeout_if_every_claim_arrives_too_late(node, claims_expire):
    def late(request_id, body, *status):
        if PAYLOAD in body:
            node.pause(1.1)
            node.store.time_ms += 1100 * claims_expire
            node.store.machine.skip(node.store.machine.last_applied + 1, node.store.time_ms)
        respond(request_id, body, *status)

    queue = AsyncQueue(node.client, "jobs", ttl=1, retry_delay=0)
    await queue.put(PAYLOAD)
    respond, node._respond = node._respond, late
    assert await queue.take(6) is None
    assert node.now < 8
    node._respond = respond
    assert ((await queue.take()).attempts > 1) == claims_expire
