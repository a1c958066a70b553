"""Concurrent and canceled calls of `start`."""

import asyncio
import gc
import weakref

import pytest

import zraft
from tests.unit.recipes.journal import Journal
from tests.unit.recipes.replicated.scene import about, crash, opened, seconds_to_fail
from tests.unit.recipes.virtual_node import in_virtual_time
from zraft.recipes import AsyncMirror, AsyncReplicated
from zraft.sim.workloads.programs import TIMEOUT_SECONDS

pytestmark = pytest.mark.slow


def mirrored(node):
    config = AsyncMirror(node.client, "c/")
    node.exits.push_async_callback(config.close)
    return config


def recovering(node):
    return opened(node, recover=True)


async def begin(coroutine, seconds=0.1):
    task = asyncio.create_task(coroutine)
    await asyncio.sleep(seconds)
    return task


@pytest.mark.parametrize("make", [opened, recovering, mirrored])
@in_virtual_time
async def test_callers_share_the_failure_of_the_next_attempt(node, make):
    recipe, node.is_down = make(node), True
    for _ in range(2):
        seconds = await asyncio.gather(*(seconds_to_fail(node, zraft.Unavailable, recipe.start()) for _ in range(7)))
        assert seconds == [about(TIMEOUT_SECONDS)] + 6 * [about(2 * TIMEOUT_SECONDS)]


@pytest.mark.parametrize("is_canceled", [False, True])
@pytest.mark.parametrize("make", [opened, mirrored])
@in_virtual_time
async def test_a_caller_outlasts_an_earlier_attempt(node, make, is_canceled):
    recipe, node.is_down = make(node), True
    first, second = await begin(recipe.__aenter__()), await begin(recipe.start())
    if is_canceled:
        first.cancel()
    with pytest.raises(asyncio.CancelledError if is_canceled else zraft.Unavailable):
        await first
    node.is_down = False
    assert (await second).error is None


@in_virtual_time
async def test_an_object_opens_after_a_crash_although_its_callers_give_up(node):
    crashed, journal = await opened(node).start(), opened(node)
    await crashed.call.add("a")
    await crash(crashed)
    assert (await begin(journal.start(), 1.5)).cancel()
    await asyncio.sleep(1.5)
    assert journal.stale.read() == ["a"]


@pytest.mark.parametrize(("make", "method"), [(opened, "__aenter__"), (recovering, "start"), (mirrored, "start")])
@in_virtual_time
async def test_other_openings_end_when_they_are_canceled(node, make, method):
    recipe = make(node)
    assert (await begin(getattr(recipe, method)(), 0.0005)).cancel()
    await asyncio.sleep(5)
    with pytest.raises(zraft.InvalidRequest, match="not started"):
        len(recipe) if make is mirrored else recipe.stale.read()


@in_virtual_time
async def test_close_ends_the_opening_and_allows_another(node):
    journal, node.is_down = opened(node), True
    callers = [await begin(journal.start()) for _ in range(3)]
    assert (await begin(journal.close())).done()
    assert [type(each.exception()) for each in callers] == 3 * [zraft.Closed]
    node.is_down = False
    assert await (await journal.start()).call.add("a") == 1


def test_an_abandoned_opening_fails_silently(node, caplog):
    async def main():
        async with zraft.AsyncClient([node.endpoint]) as client:
            journal = AsyncReplicated(client, "j", Journal)
            assert (await begin(journal.start(), 0)).cancel()
        while journal._openings:
            await asyncio.sleep(0.01)

    node.intercept = lambda item: node.DROP
    asyncio.run(main())
    gc.collect()
    assert "never retrieved" not in caplog.text


@in_virtual_time
async def test_entering_calls_the_start_of_a_subclass(node):
    class Seeded(AsyncReplicated):
        async def start(self):
            await (await super().start()).call.add("seed")
            return self

    async with Seeded(node.client, "j", Journal) as journal:
        assert journal.stale.read() == ["seed"]


@in_virtual_time
async def test_a_canceled_start_continues_although_its_task_has_used_a_block_before(node):
    async def restart():
        async with journal:
            await journal.call.add("a")
        asyncio.get_running_loop().call_soon(asyncio.current_task().cancel)
        await journal.start()

    journal = opened(node)
    with pytest.raises(asyncio.CancelledError):
        await asyncio.create_task(restart())
    await asyncio.sleep(5)
    assert journal.stale.read() == ["a"]


@in_virtual_time
async def test_canceling_a_block_ends_a_start_that_a_subclass_runs_in_another_task(node):
    class Limited(AsyncReplicated):
        async def start(self):
            return await asyncio.create_task(super().start())

    journal = Limited(node.client, "j", Journal)
    assert (await begin(journal.__aenter__(), 0.0005)).cancel()
    await asyncio.sleep(5)
    with pytest.raises(zraft.InvalidRequest, match="not started"):
        journal.stale.read()


@pytest.mark.parametrize("make", [opened, mirrored])
@in_virtual_time
async def test_a_failed_start_frees_the_variables_of_its_caller(node, make):
    async def request(data):
        try:
            await recipe.start()
        except zraft.Unavailable:
            return weakref.ref(data)

    recipe, node.is_down = make(node), True
    gc.disable()
    try:
        references = await asyncio.gather(*(request(set()) for _ in range(3)))
        await asyncio.create_task(asyncio.sleep(0.1))  # the virtual loop keeps its finished tasks until the next one
        assert [each() for each in references] == [None] * 3
    finally:
        gc.enable()
