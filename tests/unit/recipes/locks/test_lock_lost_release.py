"""Releasing a lost acquisition does not wait out an outage, and still removes its key.

The leases of these nodes never expire, as in a cluster whose new leader has restarted their TTLs.
"""

import asyncio
import time

import pytest

import zraft
from tests.unit.recipes import virtual_node
from tests.unit.recipes.virtual_node import in_virtual_time
from zraft import OutcomeUnknown
from zraft.local.cluster import eventually
from zraft.recipes import AsyncElection, AsyncLock, AsyncParty, AsyncSemaphore, Lock

TTL = 3
KINDS = {
    "lock": (AsyncLock, "acquire", "release"),
    "semaphore": (lambda client, name, **options: AsyncSemaphore(client, name, 2, **options), "acquire", "release"),
    "election": (AsyncElection, "campaign", "resign"),
    "party": (AsyncParty, "join", "leave"),
}


async def holding(node, kind):
    """Return a holder, and its methods that take and release an acquisition."""
    create, take, release = KINDS[kind]
    holder = create(node.client, "a", ttl=TTL)
    await getattr(holder, take)()
    return holder, getattr(holder, take), getattr(holder, release)


async def lose_in_an_outage(node, holder):
    node.is_down = True
    await asyncio.sleep(TTL + 1)
    assert holder.lost


async def keys_after_the_outage(node):
    node.is_down = False
    await asyncio.sleep(10)
    return [entry.key for entry in await node.client.range("a/")]


async def seconds_of(node, call):
    began = node.now
    await call()
    return node.now - began


@pytest.mark.parametrize("kind", KINDS)
@in_virtual_time
async def test_the_release_is_quick_and_the_key_is_deleted_after_a_long_outage(node, kind):
    holder, _, release = await holding(node, kind)
    await lose_in_an_outage(node, holder)
    assert await seconds_of(node, release) < 0.3
    await asyncio.sleep(100)
    assert await keys_after_the_outage(node) == []


@pytest.mark.parametrize("kind", KINDS)
@in_virtual_time
async def test_an_acquisition_that_is_not_lost_waits_for_the_timeout_of_the_client(node, kind):
    _, _, release = await holding(node, kind)
    node.is_down = True
    assert await seconds_of(node, release) == pytest.approx(2, abs=0.05)


@pytest.mark.parametrize("kind", KINDS)
@in_virtual_time
async def test_the_next_acquisition_of_the_object_survives_the_deletion(node, kind):
    holder, take, release = await holding(node, kind)
    lost_key = holder.key
    await lose_in_an_outage(node, holder)
    await release()
    taking = asyncio.create_task(take())
    assert await keys_after_the_outage(node) == [holder.key] != [lost_key]
    await taking
    assert holder.key and not holder.lost


@in_virtual_time
async def test_a_responsive_cluster_has_deleted_the_key_before_the_client_can_close(node, monkeypatch):
    monkeypatch.setattr(virtual_node, "LATENCY_US", 150_000)
    lock, _, release = await holding(node, "lock")
    node.block(TTL + 1)
    assert lock.lost
    revision = node.store.machine.revision
    await release()
    assert node.store.machine.revision == revision + 1 and await node.client.range("a/") == []


@in_virtual_time
async def test_campaigning_again_without_a_resignation_does_not_wait_for_the_deletion(node):
    election = AsyncElection(node.client, "a", ttl=1)
    await election.campaign()
    await lose_in_an_outage(node, election)
    began = node.now
    with pytest.raises(OutcomeUnknown):
        await election.campaign(blocking=False)
    assert node.now - began == pytest.approx(1, abs=0.15)  # for the new attempt
    assert await keys_after_the_outage(node) == []


@in_virtual_time
async def test_leaving_does_not_wait_for_a_rejoin_that_an_outage_has_interrupted(node):
    party = AsyncParty(node.client, "a", ttl=60, on_lost=lambda: setattr(node, "is_down", True))
    await party.join()
    await node.client.delete(party.key)
    await asyncio.sleep(5)
    assert party.lost and await seconds_of(node, party.leave) < 0.3
    assert await keys_after_the_outage(node) == []


def test_a_blocking_client_releases_and_closes_without_a_cluster(node):
    with zraft.Client([node.endpoint], timeout=30) as client:
        lock = Lock(client, "a", ttl=2)
        lock.acquire()
        node.stop()
        eventually("the lock is lost", lambda: lock.lost)
        began = time.monotonic()
        lock.release()
    assert time.monotonic() - began < 15
