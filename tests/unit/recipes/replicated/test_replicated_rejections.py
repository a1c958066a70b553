"""A replica fails all calls while its credentials are rejected, and resumes when they are accepted."""

import asyncio
import logging

import pytest

from tests.unit.recipes.replicated.scene import (
    before_writes_to,
    logged,
    opened,
    published,
    seconds_to_fail,
    seconds_until,
)
from tests.unit.recipes.virtual_node import in_virtual_time
from zraft import Closed, PermissionDenied

pytestmark = pytest.mark.slow


async def reject(node, replica):
    node.denies = True
    await seconds_until(node, lambda: isinstance(replica.error, PermissionDenied))


async def accept(node, replica):
    node.denies = False
    assert await seconds_until(node, lambda: replica.error is None) < 1.1


@in_virtual_time
async def test_each_rejection_fails_all_calls_is_logged_once_and_ends(node, caplog):
    async with opened(node) as journal:
        for number in (1, 2):
            assert await journal.call.add("a") == number
            await anext(changes := journal.changes())
            node.denies = True
            await seconds_to_fail(node, PermissionDenied, anext(changes))
            frames = node.frames
            for _ in range(100):
                for call in (journal.call.add("b"), journal.call.read(), anext(journal.changes())):
                    assert await seconds_to_fail(node, PermissionDenied, call) == 0
                with pytest.raises(PermissionDenied):
                    journal.stale.read()
                await asyncio.sleep(0.2)
            assert node.frames - frames < 100
            assert (len(logged(caplog, logging.ERROR)), logged(caplog, logging.WARNING)) == (number, [])
            await accept(node, journal)
            assert journal.stale.read() == await journal.call.read() == ["a"] * number


@in_virtual_time
async def test_an_outage_does_not_end_a_rejection(node):
    async with opened(node) as journal:
        await reject(node, journal)
        node.is_down = True
        await asyncio.sleep(30)
        assert type(journal.error) is PermissionDenied


@in_virtual_time
async def test_a_rejected_checkpoint_is_published_afterwards(node):
    async with opened(node, checkpoint_every=2) as journal:
        undo = before_writes_to(node, "j/claim", lambda: reject(node, journal))
        await journal.call.add("a"), await journal.call.add("b")
        await asyncio.sleep(3)
        assert node.denies
        undo()
        await accept(node, journal)
        await asyncio.sleep(3)
        assert (await published(node)).position == 2


@in_virtual_time
async def test_a_rejected_replica_closes_without_a_request_and_stays_closed(node):
    async with opened(node) as journal:
        await journal.call.add("a")
        await reject(node, journal)
        started = node.now
    assert node.now == started
    node.denies = False
    await asyncio.sleep(3)
    assert type(journal.error) is Closed
