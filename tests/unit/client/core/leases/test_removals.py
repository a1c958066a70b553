"""The key of a released lock or claim is removed after any outage. The leases of these nodes never expire."""

import asyncio
from contextlib import suppress
from math import inf

import zraft
from tests.unit.recipes.virtual_node import in_virtual_time
from zraft.client.core.leases import removals
from zraft.client.core.leases.renewals import GuardedKey, KeptLease, revoke
from zraft.protocol.limits import SESSION_TIMEOUT_MS
from zraft.recipes import AsyncLock, AsyncQueue


async def keys_after_an_outage(node, prefix="a/"):
    await asyncio.sleep(30)
    node.is_down = False
    await asyncio.sleep(10)
    return [entry.key for entry in await node.client.range(prefix)]


@in_virtual_time
async def test_an_outage_outlasts_the_lease_of_a_released_lock(node):
    lock = AsyncLock(node.client, "a", ttl=10)
    await lock.acquire()
    node.is_down = True
    await lock.release()
    assert await keys_after_an_outage(node) == []


@in_virtual_time
async def test_an_outage_outlasts_the_session_of_a_released_lock(node):
    lock = AsyncLock(node.client, "a", ttl=3600)
    await lock.acquire()
    node.is_down = True
    await lock.release()
    node.store.time_ms += SESSION_TIMEOUT_MS + 1
    assert await keys_after_an_outage(node) == []
    assert node.store.sessions_opened == 2


@in_virtual_time
async def test_an_outage_hides_that_an_attempt_has_created_its_key(node):
    await node.client.set("session", "")
    node._respond, respond = lambda *_: setattr(node, "is_down", True), node._respond
    with suppress(zraft.OutcomeUnknown):
        await AsyncLock(node.client, "a", ttl=2).acquire(1)
    node._respond = respond
    assert node.store.machine.revision > 1001
    assert await keys_after_an_outage(node) == []


@in_virtual_time
async def test_an_outage_outlasts_the_lease_of_a_claim_that_was_given_up(node):
    queue = AsyncQueue(node.client, "a", ttl=10)
    await queue.put("job")
    job = await queue.take()
    node.is_down = True
    await queue.close()
    assert await keys_after_an_outage(node, "a/claims/") == [] and job.lost


class Scene:
    def __init__(self):
        self.calls = []
        self.removals = removals.Removals(lambda request, deadline, on_done: self.calls.append((deadline, on_done)))

    def add(self, has_key=False, while_valid=False):
        lease = KeptLease(7, 10.0, 10.0, lambda: None)
        lease.guard = GuardedKey(b"a/7", 5) if has_key else None
        self.removals.add(lease, revoke(7), while_valid)
        return self.calls[-1][0]

    def end_last(self, error):
        self.calls.pop()[1](None, error)


def test_failed_attempts_do_not_pile_up_but_every_known_key_is_removed():
    scene = Scene()
    assert scene.add(while_valid=True) == 10.0
    assert [scene.add() for _ in range(removals.MAX_PENDING + 2)] == [inf] * removals.MAX_PENDING + [10.0, 10.0]
    assert scene.add(has_key=True) == inf


def test_retries_are_spaced_and_end_with_a_rejection():
    scene = Scene()
    scene.add()
    scene.end_last(zraft.OutcomeUnknown("the session expired"))
    scene.removals.tick(50.0)
    scene.end_last(zraft.Unavailable("no cluster"))
    assert scene.removals.due_at == 50.0 + removals.RETRY_SECONDS
    scene.removals.tick(51.0)
    scene.end_last(zraft.PermissionDenied("revoked"))
    assert scene.removals.due_at == inf and scene.calls == []
