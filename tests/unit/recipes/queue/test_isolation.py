"""A job that misbehaves harms no other job of its worker, in virtual time."""

import asyncio
import contextvars
import functools
import sys
from contextlib import suppress

import pytest

from tests.unit.recipes.virtual_node import in_virtual_time
from zraft.recipes import AsyncQueue
from zraft.recipes.queue import quarantine, work
from zraft.recipes.queue.delivery import CRASHED

pytestmark = [pytest.mark.slow, pytest.mark.parametrize("level", [pytest.param(4, marks=pytest.mark.thorough), 5])]


async def filled(node, values, **options):
    queue = AsyncQueue(node.client, "jobs", **options)
    for value in values:
        await queue.put(value)
    return queue


async def dead_letters(queue):
    found = {}
    while item := await queue.dead_letters.take(0):
        async with item:
            found[item.value.decode()] = item.error
    return found


async def abandon_all(node, queue, times=1):
    """Take every job, and let the claims end as after a crash."""
    for _ in range(times):
        while await queue.take(0):
            pass
        await node.client.delete_prefix("jobs/claims/")


async def add_abandoned(node, number, value):
    """Add a job whose claim has ended without an outcome, while workers are running."""
    name = b"jobs/items/%016x-%08x" % (number, number)
    claim = name.replace(b"items", b"claims")
    await node.client.set_many({name: value, claim: ""})
    await node.client.set(name, value)  # as a claim does
    await node.client.delete(claim)


async def end_delays(node):
    """Stand in for the expiry of leases, every second."""
    while True:
        await asyncio.sleep(1)
        for claim in await node.client.range("jobs/claims/"):
            if claim.value == b"delayed":
                await node.client.delete(claim.key)


@in_virtual_time
async def test_each_job_starts_with_the_context_of_the_call(node, level):
    tenant = contextvars.ContextVar("tenant")
    tenant.set("default")
    seen = []

    async def handle(item):
        task = asyncio.current_task()
        seen.append((tenant.get(), task.cancelling() if sys.version_info >= (3, 11) else 0))
        tenant.set(item.value)
        task.cancel()  # still pending when the handler returns

    queue = await filled(node, "abc")
    await queue.work(handle, until_empty=True)
    assert seen == [("default", 0)] * 3


@in_virtual_time
async def test_a_leaked_cancellation_fails_only_its_job(node, level, caplog):
    done = []

    async def handle(item):
        if item.value == b"leaks":
            helper = asyncio.create_task(asyncio.sleep(60))
            helper.cancel()
            await helper
        done.append(item.value)

    queue = await filled(node, [], max_attempts=2)
    job = await queue.put("leaks")
    await queue.put("good")
    await queue.work(handle, until_empty=True)
    assert (done, await dead_letters(queue)) == ([b"good"], {"leaks": "asyncio.exceptions.CancelledError"})
    assert f"job {job} of queue 'jobs' failed in attempt 2" in caplog.text and "await helper" in caplog.text


@pytest.mark.parametrize("kind", [SystemExit, KeyboardInterrupt, GeneratorExit])
@in_virtual_time
async def test_a_fatal_exception_names_its_job_and_ends_its_claim(node, level, kind, caplog):
    async def handle(item):
        raise kind("fatal")

    queue = await filled(node, "a")
    with pytest.raises(kind):
        await queue.work(handle)
    item = await queue.take(0)
    assert (item.attempts, item.error) == (2, f"{kind.__name__}: fatal")
    assert f"job {item.id} of queue 'jobs' failed in attempt 1\nTraceback" in caplog.text


@in_virtual_time
async def test_a_plain_function_is_rejected_before_it_runs_a_job(node, level):
    ran = []

    def blocking(item):
        if item.value:
            ran.append(item)
            return

    async def asynchronous(item):
        ran.append(item)

    def decorated(item):
        return asynchronous(item) if item.value else None

    queue = await filled(node, "a")
    with pytest.raises(TypeError, match="async def"):
        await queue.work(blocking)
    assert ran == []
    for handler in (decorated, functools.partial(asynchronous), lambda item: asynchronous(item)):
        await queue.work(handler, until_empty=True)
        await queue.put("a")
    assert len(ran) == 3


@in_virtual_time
async def test_a_timeout_fails_the_attempt_and_says_where_it_was(node, level, caplog):
    ends = []

    async def call_the_service():
        await asyncio.sleep(1000)

    async def handle(item):
        began = node.now
        try:
            await (call_the_service() if item.value == b"hangs" else asyncio.sleep(2.2))
        finally:
            ends.append((item.value.decode(), round(node.now - began, 1), item.lost))

    queue = await filled(node, ["slow", "hangs", "slow"], max_attempts=2)
    await queue.work(handle, timeout=2.3, until_empty=True)
    assert ends == [("slow", 2.2, False), ("hangs", 2.3, True), ("hangs", 2.3, True), ("slow", 2.2, False)]
    assert await dead_letters(queue) == {"hangs": "TimeoutError: the attempt took longer than 2.3 s"}
    assert "timed out after 2.3 s in attempt 2" in caplog.text and "in call_the_service" in caplog.text
    assert "failed in attempt" not in caplog.text


@in_virtual_time
async def test_a_handler_that_ignores_its_timeout_is_never_acknowledged_and_adds_no_worker(node, level):
    running = set()
    most = 0

    async def handle(item):
        nonlocal most
        if item.value == b"stubborn":
            try:
                await asyncio.sleep(1000)
            except asyncio.CancelledError:
                await asyncio.sleep(0.7)
            assert not await item.done()
            return
        running.add(item)
        most = max(most, len(running))
        await asyncio.sleep(0.4)
        running.remove(item)

    queue = await filled(node, ["stubborn", *"abcde"], max_attempts=1)
    await queue.work(handle, timeout=1.1, until_empty=True)
    assert (most, list(await dead_letters(queue))) == (1, ["stubborn"])


@in_virtual_time
async def test_a_timeout_applies_during_the_grace_period(node, level):
    async def handle(item):
        queue.stop()
        await asyncio.sleep(1000)

    queue = await filled(node, "a")
    await queue.work(handle, timeout=1.3, grace=50)
    assert node.now < 2 and (await queue.take(0)).attempts == 2


@pytest.mark.parametrize("returns_after", [7, 150])
@in_virtual_time
async def test_abandoned_handlers_are_bounded(node, level, returns_after, monkeypatch):
    monkeypatch.setattr(work, "MAX_ABANDONED", 2)
    may_return = asyncio.Event()
    started = []

    async def handle(item):
        started.append(item)
        while not may_return.is_set():
            try:
                await may_return.wait()
            except asyncio.CancelledError:
                continue

    queue = await filled(node, "abcdef", max_attempts=1)
    working = asyncio.create_task(queue.work(handle, timeout=0.3, until_empty=True))
    await asyncio.sleep(returns_after)
    assert len(started) == 3
    may_return.set()
    await asyncio.wait([working])
    if returns_after < work.STUCK_SECONDS:
        assert (working.result(), len(started)) == (None, 6)
    else:
        assert "3 handlers still run after their timeout" in str(working.exception())


@in_virtual_time
async def test_an_unusually_long_job_is_logged_without_a_timeout(node, level, caplog, monkeypatch):
    monkeypatch.setattr(work, "LONG_SECONDS", 3)

    async def sleep_as_told(item):
        await asyncio.sleep(int(item.value))

    queue = await filled(node, ["2", "6", "11", "27"], ttl=3600)
    await queue.work(sleep_as_told, until_empty=True)
    logged = [record.args[1] for record in caplog.records if "has been running" in record.msg]
    assert logged == pytest.approx([4.5, 22.5], abs=0.6)
    assert "in sleep_as_told" in caplog.text


class Overlaps:
    """A handler that notes which jobs have run beside each job."""

    def __init__(self, seconds=0.37):
        self.seconds = seconds
        self.running = set()
        self.beside = {}
        self.attempts = {}

    async def __call__(self, item):
        name = item.value.decode()
        self.attempts[name] = item.attempts
        self.beside[name] = set(self.running)
        for other in self.running:
            self.beside[other].add(name)
        self.running.add(name)
        try:
            await asyncio.sleep(1000 if name == "hangs" else self.seconds)
        finally:
            self.running.remove(name)


@pytest.mark.parametrize(("crashes", "runs_alone"), [(1, False), (2, True)])
@in_virtual_time
async def test_abandoned_jobs_run_one_at_a_time_and_alone_on_their_last_attempt(node, level, crashes, runs_alone):
    abandoned = set("ABCDEFG")
    queue = await filled(node, sorted(abandoned), max_attempts=3)
    await abandon_all(node, queue, crashes)
    for number in range(41):
        await queue.put(str(number))
    handler = Overlaps()
    ending = asyncio.create_task(end_delays(node))
    await queue.work(handler, concurrency=8, until_empty=True)
    ending.cancel()
    assert handler.attempts == {**dict.fromkeys(abandoned, crashes + 1), **dict.fromkeys(map(str, range(41)), 1)}
    beside = set().union(*(handler.beside[name] for name in abandoned))
    assert not beside & abandoned and bool(beside) != runs_alone
    assert await node.client.range("jobs/") == []


@in_virtual_time
async def test_a_job_that_waits_for_its_turn_loses_no_attempt_in_a_crash(node, level):
    queue = await filled(node, ["hangs", "waits"], max_attempts=3)
    await abandon_all(node, queue)
    handler = Overlaps()
    working = asyncio.create_task(queue.work(handler, concurrency=4, grace=0))
    await asyncio.sleep(1)
    assert ((await queue.counts()).claimed, handler.attempts) == (2, {"hangs": 2})
    crashed = node.backup()
    queue.stop()
    await working
    node.store.machine = crashed
    await node.client.delete_prefix("jobs/claims/")
    items = [await queue.take(0) for _ in range(2)]
    assert [(item.value, item.attempts) for item in items] == [(b"hangs", 3), (b"waits", 2)]


@pytest.mark.parametrize(("failures", "attempts"), [(0, [3]), (1, [3]), (2, [])])
@in_virtual_time
async def test_crashes_before_a_record_is_written_leave_the_last_attempt(node, level, failures, attempts):
    queue = await filled(node, "a", max_attempts=3, retry_delay=0)
    for _ in range(failures):
        await (await queue.take(0)).give_back()
    await abandon_all(node, queue)
    (item,) = await node.client.range("jobs/items/")
    for _ in range(2):
        await node.client.set(item.key, item.value)  # as a claim does
    handler = Overlaps()
    await queue.work(handler, until_empty=True)
    assert list(handler.attempts.values()) == attempts
    assert await dead_letters(queue) == ({} if attempts else {"a": CRASHED})


@in_virtual_time
async def test_a_stop_uses_up_no_attempt_of_a_running_or_waiting_abandoned_job(node, level):
    queue = await filled(node, ["hangs", "waits"], max_attempts=3)
    await abandon_all(node, queue)
    for _ in range(3):
        handler = Overlaps()
        asyncio.get_running_loop().call_later(1, queue.stop)
        await queue.work(handler, concurrency=4, grace=0)
        assert handler.attempts == {"hangs": 2}
    assert [(await queue.take(0)).attempts for _ in range(2)] == [2, 2]


@in_virtual_time
async def test_abandoned_jobs_that_wait_do_not_keep_other_jobs_from_running(node, level):
    queue = await filled(node, ["hangs", *"ABCDEFG"], max_attempts=5)
    await abandon_all(node, queue)
    await queue.put("new")
    handler = Overlaps()
    asyncio.get_running_loop().call_later(quarantine.TURN_SECONDS + 1, queue.stop)
    working = asyncio.create_task(queue.work(handler, concurrency=4, grace=0))
    await asyncio.sleep(0.5)
    assert set(handler.attempts) == {"hangs", "new"}
    await working
    assert (await queue.counts()).delayed == 7


@in_virtual_time
async def test_a_hung_job_does_not_block_the_queue_behind_one_that_must_run_alone(node, level):
    queue = await filled(node, ["hangs"], max_attempts=2, ttl=3600)
    handler = Overlaps()
    working = asyncio.create_task(queue.work(handler, concurrency=3, grace=0))
    await asyncio.sleep(1)
    await add_abandoned(node, 7, "last")
    await asyncio.sleep(1)
    await queue.put("new")
    await asyncio.sleep(quarantine.DRAIN_SECONDS - 2)
    assert set(handler.attempts) == {"hangs"}
    await asyncio.sleep(2)
    assert handler.attempts == {"hangs": 1, "new": 1}
    queue.stop()
    await working
    await node.client.delete_prefix("jobs/claims/")
    assert [(await queue.take(0)).attempts for _ in range(2)] == [1, 2]


@in_virtual_time
async def test_jobs_that_have_failed_with_an_exception_run_together(node, level):
    queue = await filled(node, "AB", max_attempts=3, retry_delay=0)
    await abandon_all(node, queue)
    for item in [await queue.take(0) for _ in range(2)]:
        await item.give_back()
    handler = Overlaps()
    await queue.work(handler, concurrency=2, until_empty=True)
    assert handler.beside == {"A": {"B"}, "B": {"A"}}


@in_virtual_time
async def test_a_hung_job_does_not_block_the_queue_behind_several_that_must_run_alone(node, level):
    queue = await filled(node, ["hangs"], max_attempts=2, ttl=3600)
    handler = Overlaps()
    working = asyncio.create_task(queue.work(handler, concurrency=4, grace=0))
    await asyncio.sleep(1)
    await add_abandoned(node, 7, "first")
    await asyncio.sleep(quarantine.DRAIN_SECONDS + 3)
    await add_abandoned(node, 8, "second")
    await asyncio.sleep(1)
    await queue.put("new")
    await asyncio.sleep(3)
    assert (handler.attempts, (await queue.counts()).delayed) == ({"hangs": 1, "new": 1}, 2)
    queue.stop()
    await working


@in_virtual_time
async def test_a_handler_that_ignores_its_timeout_does_not_keep_its_turn(node, level):
    may_return = asyncio.Event()

    async def handle(item):
        if item.value == b"next":
            may_return.set()
        while not may_return.is_set():
            with suppress(asyncio.CancelledError):
                await may_return.wait()

    queue = await filled(node, ["stubborn", "next"], max_attempts=2)
    await abandon_all(node, queue)
    working = asyncio.create_task(queue.work(handle, timeout=1.3, until_empty=True))
    await asyncio.sleep(3)
    has_run = may_return.is_set()
    may_return.set()
    queue.stop()
    await working
    assert has_run
