"""Closing leaves no commands to replay, without pausing a busy object or waiting for a cluster that is down."""

import asyncio
from decimal import Decimal

import pytest

import zraft
from tests.unit.recipes.replicated.priced_shop import shop, total
from tests.unit.recipes.replicated.scene import (
    FULL,
    Inflating,
    before_writes_to,
    busy,
    crash,
    create_basic,
    delay_checkpoints,
    entries,
    loaded,
    opened,
    published,
    raising,
)
from tests.unit.recipes.virtual_node import in_virtual_time
from zraft.recipes import Diverged, Replicated, command
from zraft.recipes.replicated.runtime.checksums import QUIET_SECONDS
from zraft.recipes.replicated.runtime.engine import BUSY_SECONDS, CHECKSUM_SECONDS
from zraft.recipes.replicated.store import loading
from zraft.recipes.replicated.store.transfer import locate

pytestmark = pytest.mark.slow


async def to_replay(node):
    return (await loading.load(node.client, await locate(node.client, b"j"))).entries


async def seconds_to_close(node, replica):
    start = node.now
    await replica.close()
    return node.now - start


def test_code_that_would_compute_another_state_opens_with_the_acknowledged_one(client):
    with Replicated(client, "j", shop(10)) as old:
        old.call.buy()
    with Replicated(client, "j", shop(20)) as new:
        assert new.call.total() == 10


@in_virtual_time
async def test_closing_takes_a_checkpoint_at_once_and_frees_the_log(node):
    journal = await opened(node).start()
    await journal.call.add("a")
    assert await seconds_to_close(node, journal) < 0.1
    assert (await to_replay(node), await entries(node), await loaded(node)) == ([], [], ["a"])


@in_virtual_time
async def test_a_process_without_commands_of_its_own_writes_no_checkpoint(node):
    async with opened(node) as writer, opened(node) as reader:
        await writer.call.add("a")
        await asyncio.sleep(2 * BUSY_SECONDS)
        await reader.close()
        assert (await published(node)).position == 0


@in_virtual_time
async def test_in_a_busy_log_the_last_caller_takes_the_checkpoint(node):
    async with opened(node) as last, busy(lambda: last.call.add("b")):
        async with opened(node) as first:
            await first.call.add("a")
            await asyncio.sleep(0.1)
        assert (await published(node)).position == 0
    assert await to_replay(node) == []


@in_virtual_time
async def test_a_checkpoint_is_not_left_to_a_caller_that_has_become_quiet(node):
    async with opened(node) as survivor, opened(node) as killed:
        await survivor.call.add("a"), await killed.call.add("b")
        await crash(killed)
        await asyncio.sleep(1.5 * BUSY_SECONDS)
    assert (await to_replay(node), await loaded(node)) == ([], ["a", "b"])


@in_virtual_time
async def test_replicas_that_close_together_leave_nothing(node):
    replicas = [await opened(node).start() for _ in range(4)]
    await asyncio.gather(*(each.call.add("a") for each in replicas))
    await asyncio.gather(*(each.close() for each in replicas))
    assert (await to_replay(node), await loaded(node)) == ([], ["a"] * 4)


@in_virtual_time
async def test_a_pending_checkpoint_that_covers_less_is_followed_by_another(node):
    async with opened(node) as journal:
        delay_checkpoints(journal, 0.5)
        await journal.call.add("a")
        await loading.request_checkpoint(node.client, await locate(node.client, b"j"))
        await asyncio.sleep(0.1)
        with_pending = journal._running().reader.replica.checkpoint
        await journal.call.add("b")
    assert with_pending and await to_replay(node) == []


@pytest.mark.parametrize("item", [Decimal(1), frozendict(a=1)])
@in_virtual_time
async def test_a_state_that_needs_a_later_format_gets_it(node, item):
    class Typed(Inflating):
        @command
        def add_typed(self):
            self.items.append(item)

    await create_basic(node, Typed)
    async with opened(node, Typed) as journal:
        await journal.call.add_typed()
    assert await to_replay(node) == []


@in_virtual_time
async def test_a_full_store_takes_the_checkpoint(node):
    async with opened(node) as journal:
        await journal.call.add("a")
        node.store.machine.set_quota(FULL)
    assert await to_replay(node) == []


@in_virtual_time
async def test_a_state_that_cannot_be_encoded_does_not_delay_closing(node):
    journal = await opened(node).start()
    await journal.call.add_unsupported()
    assert await seconds_to_close(node, journal) < 0.1
    assert len(await to_replay(node)) == 1


@pytest.mark.parametrize("key", ["live/request", "j/claim"])
@in_virtual_time
async def test_a_checkpoint_that_fails_leaves_a_checksum(node, key):
    replica = await opened(node, shop(10)).start()
    await replica.call.buy()
    undo = before_writes_to(node, key, raising(zraft.Unavailable("down")))
    assert await seconds_to_close(node, replica) < 0.1
    undo()
    with pytest.raises(Diverged):
        await total(node, shop(20))


@pytest.mark.parametrize("pause", [0, 1])
@in_virtual_time
async def test_an_outage_delays_closing_by_one_short_request(node, pause):
    node.client.timeout = 30
    journal = await opened(node).start()
    await journal.call.add("a")
    await asyncio.sleep(pause)
    node.is_down = True
    assert await seconds_to_close(node, journal) < CHECKSUM_SECONDS + QUIET_SECONDS + 0.1
