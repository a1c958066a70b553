"""A job that misbehaves harms no other job of its worker, in virtual time."""

import asyncio
import contextvars
import functools

import pytest

from tests.unit.recipes.queue.filling import dead_letters, filled
from tests.unit.recipes.virtual_node import in_virtual_time
from zraft.recipes.queue import work

pytestmark = pytest.mark.slow


@in_virtual_time
async def test_each_job_starts_with_the_context_of_the_call(node):
    tenant = contextvars.ContextVar("tenant")
    tenant.set("default")
    seen = []

    async def handle(item):
        task = asyncio.current_task()
        seen.append((tenant.get(), task.cancelling()))
        tenant.set(item.value)
        task.cancel()  # still pending when the handler returns

    queue = await filled(node, "abc")
    await queue.work(handle, until_empty=True)
    assert seen == [("default", 0)] * 3


@in_virtual_time
async def test_a_leaked_cancellation_fails_only_its_job(node, caplog):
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
async def test_a_fatal_exception_names_its_job_and_ends_its_claim(node, kind, caplog):
    async def handle(item):
        raise kind("fatal")

    queue = await filled(node, "a")
    with pytest.raises(kind):
        await queue.work(handle)
    item = await queue.take(0)
    assert (item.attempts, item.error) == (2, f"{kind.__name__}: fatal")
    assert f"job {item.id} of queue 'jobs' failed in attempt 1\nTraceback" in caplog.text


@in_virtual_time
async def test_a_generator_is_rejected_but_a_plain_function_may_return_a_coroutine(node):
    ran = []

    async def generator(item):
        yield ran.append(item)

    async def asynchronous(item):
        ran.append(item)

    def decorated(item):
        return asynchronous(item) if item.value else None

    queue = await filled(node, "a")
    with pytest.raises(TypeError, match="async def"):
        await queue.work(generator)
    assert ran == []
    for handler in (decorated, functools.partial(asynchronous), lambda item: asynchronous(item)):
        await queue.work(handler, until_empty=True)
        await queue.put("a")
    assert len(ran) == 3


@in_virtual_time
async def test_a_timeout_fails_the_attempt_and_says_where_it_was(node, caplog):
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
async def test_a_handler_that_ignores_its_timeout_is_never_acknowledged_and_adds_no_worker(node):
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
async def test_a_timeout_applies_during_the_grace_period(node):
    async def handle(item):
        queue.stop()
        await asyncio.sleep(1000)

    queue = await filled(node, "a")
    await queue.work(handle, timeout=1.3, grace=50)
    assert node.now < 2 and (await queue.take(0)).attempts == 2


@pytest.mark.parametrize("returns_after", [7, 150])
@in_virtual_time
async def test_stuck_handlers_are_bounded(node, returns_after, monkeypatch):
    monkeypatch.setattr(work, "MAX_STUCK", 2)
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
async def test_an_unusually_long_job_is_logged_without_a_timeout(node, caplog, monkeypatch):
    monkeypatch.setattr(work, "LONG_SECONDS", 3)

    async def sleep_as_told(item):
        await asyncio.sleep(int(item.value))

    queue = await filled(node, ["2", "6", "11", "27"], ttl=3600)
    await queue.work(sleep_as_told, until_empty=True)
    logged = [record.args[1] for record in caplog.records if "has been running" in record.msg]
    assert logged == pytest.approx([4.5, 22.5], abs=0.6)
    assert "in sleep_as_told" in caplog.text
