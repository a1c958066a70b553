"""Acquiring without a wait: a new client has time for all its round trips, and an outage is still reported soon."""

import asyncio

import pytest

from tests.unit.recipes import virtual_node
from tests.unit.recipes.virtual_node import in_virtual_time
from zraft import OutcomeUnknown
from zraft.recipes import AsyncElection, AsyncLock, AsyncReadWriteLock, AsyncSemaphore

KINDS = {
    "lock": lambda client: AsyncLock(client, "a").acquire,
    "semaphore": lambda client: AsyncSemaphore(client, "a", 2).acquire,
    "reader": lambda client: AsyncReadWriteLock(client, "a").reader().acquire,
    "writer": lambda client: AsyncReadWriteLock(client, "a").writer().acquire,
    "election": lambda client: AsyncElection(client, "a").campaign,
}


@pytest.fixture
def far(monkeypatch):
    monkeypatch.setattr(virtual_node, "LATENCY_US", 380_000)


@pytest.mark.parametrize("kind", KINDS)
@in_virtual_time
async def test_a_new_client_gets_a_free_lock(node, far, kind):
    assert await KINDS[kind](node.client)(blocking=False)


@in_virtual_time
async def test_a_free_lock_is_not_reported_as_taken_if_connecting_outlasts_the_ttl(node, far):
    with pytest.raises(OutcomeUnknown):
        await AsyncLock(node.client, "a", ttl=1).acquire(blocking=False)
    assert await AsyncLock(node.client, "a").acquire(blocking=False)


@pytest.mark.parametrize(("timeout", "seconds"), [(0, 2), (0.5, 2.5), (3, 4)])
@in_virtual_time
async def test_an_outage_is_reported_at_most_two_seconds_late(node, timeout, seconds):
    await node.client.set("k", "v")
    node.is_down, began = True, node.now
    with pytest.raises(OutcomeUnknown):
        await AsyncLock(node.client, "a").acquire(timeout)
    assert node.now - began == pytest.approx(seconds, abs=0.02)


@pytest.mark.parametrize("loses_requests", [False, True])
@in_virtual_time
async def test_a_key_whose_response_was_lost_is_removed(node, loses_requests, monkeypatch):
    """If requests still arrive, that happens before the error, after which the program may exit."""
    await node.client.set("k", "v")
    before = node.store.machine.revision
    with monkeypatch.context() as patch, pytest.raises(OutcomeUnknown):
        patch.setattr(node, "_respond", lambda *_: None)
        asyncio.get_running_loop().call_later(0.5, setattr, node, "is_down", loses_requests)
        await AsyncLock(node.client, "a", ttl=60).acquire(blocking=False)
    if loses_requests:
        assert node.store.machine.revision == before + 1
        node.is_down = False
        await asyncio.sleep(5)
    assert node.store.machine.revision == before + 2, "the put and the delete"
