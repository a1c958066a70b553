"""Reading the contenders of a name, and which of them a release wakes."""

import asyncio
from unittest.mock import patch

import pytest

from tests.unit.recipes.virtual_node import in_virtual_time
from zraft.recipes import AsyncLock, AsyncParty
from zraft.recipes.locks import acquisition
from zraft.statemachine import capacity, leases


@pytest.mark.parametrize(("in_one_response", "filtered", "scans"), [(3, 100, 0), (2, 100, 1), (2, 3, 2)])
@in_virtual_time
async def test_contenders_are_scanned_only_if_one_response_cannot_hold_them(node, in_one_response, filtered, scans):
    members = [AsyncParty(node.client, "a") for _ in range(3)]
    for member in members:
        await member.join()
    await node.client.set("a/data", "")
    with (
        patch.object(leases, "MAX_CONTENDERS", in_one_response),
        patch.object(capacity, "MAX_SCANNED_KEYS", filtered),
        patch.object(node.client, "range", wraps=node.client.range) as scan,
    ):
        found = await members[0].members()
    assert [each.key for each in found] == [member.key for member in members]
    assert scan.call_count == scans


@in_virtual_time
async def test_a_release_wakes_only_the_next_waiter(node):
    holder = AsyncLock(node.client, "a")
    await holder.acquire()
    waiters = []
    for _ in range(4):
        waiters.append(asyncio.create_task(AsyncLock(node.client, "a").acquire()))
        await asyncio.sleep(0.1)
    with patch.object(acquisition, "read_position", wraps=acquisition.read_position) as read:
        await holder.release()
        await asyncio.sleep(0.1)
    assert [each.done() for each in waiters] == [True, False, False, False] and read.call_count <= 1
    for each in waiters:
        each.cancel()
    await asyncio.wait(waiters)
