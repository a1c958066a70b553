"""A replica whose watch is delayed must not act on what it has seen so far."""

import asyncio

import pytest

from tests.unit.recipes.replicated.scene import Inflating, Upgraded, before_writes_to, entries, opened, published
from tests.unit.recipes.virtual_node import in_virtual_time
from zraft.recipes.replicated.machine.records import Manifest


@in_virtual_time
async def test_a_full_log_is_retried_only_once_the_new_checkpoint_is_seen(node, monkeypatch):
    monkeypatch.setattr(Manifest, "max_position", property(lambda manifest: manifest.position + 3))
    attempts = []

    async def count():
        attempts.append(node.now)

    async def hold_watches():
        node.holds_watches = True

    async with opened(node) as lagging:
        await lagging.call.add(1), await lagging.call.add(2)
        undo = before_writes_to(node, "manifest", hold_watches)
        checkpointing = asyncio.ensure_future(lagging.checkpoint())
        while (await published(node)).position < 3:
            await asyncio.sleep(0.01)
        undo()
        before_writes_to(node, "j/live/log/", count)
        adding = asyncio.ensure_future(lagging.call.add(3))
        await asyncio.sleep(0.3)
        node.holds_watches = False
        assert (await adding, len(attempts)) == (3, 2)
        await checkpointing


@in_virtual_time
async def test_a_migration_is_tried_on_the_latest_state(node):
    class Picky(Upgraded):
        @classmethod
        def migrate(cls, old):
            return cls([1 / item for item in old.items])

    async with opened(node) as first:
        await first.call.add(1)
    async with opened(node, Picky, previous=Inflating) as lagging:
        node.holds_watches_below = node.store.machine.revision + 1
        await node.client.set("unrelated", "")  # so that later watches are served
        async with opened(node) as other:
            await other.call.add(0)
            upgrading = asyncio.ensure_future(lagging.upgrade())
            await asyncio.sleep(0.3)
            node.holds_watches_below = 0
            with pytest.raises(ZeroDivisionError):
                await upgrading
            assert not any(entry.upgrade_to for entry in await entries(node))
