"""`on_lost=task.cancel` cancels the acquisition that was lost, and never the next one."""

import asyncio

import pytest

from tests.unit.recipes.virtual_node import in_virtual_time
from zraft.recipes import AsyncElection, AsyncLock


@pytest.mark.parametrize("kind", [AsyncElection, AsyncLock])
@pytest.mark.parametrize("fails", [False, True])
@in_virtual_time
async def test_work_that_notices_the_loss_first_is_canceled_before_its_block_ends(node, kind, fails):
    async def work():
        kept, noticed = holder.acquisition._lease._kept, asyncio.Event()
        schedule_on_lost = kept.on_lost
        kept.on_lost = lambda: (noticed.set(), schedule_on_lost())  # as when a response wakes the task just before
        await node.client.delete(holder.key)
        await noticed.wait()
        if fails:
            raise KeyError

    async def block():
        async with holder:
            await work()

    holder = kind(node.client, "a", on_lost=asyncio.current_task().cancel)
    for _ in range(2):
        with pytest.raises(asyncio.CancelledError):
            await (holder.run(work) if kind is AsyncElection else block())
        assert holder.lost
