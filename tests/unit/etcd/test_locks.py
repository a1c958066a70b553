"""Locks and elections under contention, cancellation and outages. The recorded responses cover the basics."""

import asyncio

import pytest

from tests.unit.etcd.memory_client import api_of, call, with_api
from zraft.errors import Unavailable
from zraft.etcd.errors import EtcdError
from zraft.etcd.locks import Locks
from zraft.etcd.rpc_pb2 import LeaderRequest


async def contend(client, api, lease, path="lock/lock", **fields):
    """Start a request with a new lease, and return its task once it is in the queue."""
    await client.grant_lease(600, lease)
    task = call(api, path, name=b"l", lease=lease, **fields)
    while await client.get(f"l/{lease}") is None:
        pass
    return task


@with_api
async def test_waiters_acquire_in_order_and_never_without_their_lease(client, api):
    first, expired, third, fourth = [await contend(client, api, lease) for lease in (4, 3, 2, 1)]
    await client.revoke_lease(3)
    with pytest.raises(EtcdError, match="session is expired"):
        await expired
    for holder, waiter in ((first, third), (third, fourth)):
        key = (await holder).key
        unlocked = await call(api, "lock/unlock", key=key)
        assert (await waiter).header.revision >= unlocked.header.revision


@with_api
async def test_a_cancellation_at_any_point_removes_a_waiter_but_not_the_holder(client, api):
    await (await contend(client, api, 1))
    await client.grant_lease(600, 2)
    for steps in range(25):
        requests = [call(api, "lock/lock", name=b"l", lease=lease) for lease in (1, 2)]
        for _ in range(steps):
            await asyncio.sleep(0)
        for request in requests:
            request.cancel()
        await asyncio.wait(requests)
        assert all(request.cancelled() or request.result().key == b"l/1" for request in requests)
        assert [each.key for each in await client.range("l/")] == [b"l/1"]


@with_api
async def test_a_waiter_keeps_its_place_during_an_outage(client, api):
    async def fail_once(*_, **__):
        del client.range
        raise Unavailable("no quorum")

    client.range = fail_once
    assert (await (await contend(client, api, 1))).key == b"l/1"


@with_api
async def test_observe_reports_leaders_but_not_candidates(client, api):
    async def requests():
        yield LeaderRequest(name=b"l")

    leaders = api.methods["/v3electionpb.Election/Observe"].handler(requests(), False)
    observed = asyncio.ensure_future(anext(leaders))
    first = await (await contend(client, api, 1, "election/campaign", value=b"one"))
    second = await contend(client, api, 2, "election/campaign", value=b"two")
    assert (await observed).kv.value == b"one"
    await call(api, "election/proclaim", leader=first.leader, value=b"again")
    await call(api, "election/resign", leader=first.leader)
    assert [(await anext(leaders)).kv.value for _ in range(2)] == [b"again", b"two"]
    assert (await second).leader.key == b"l/2"


@pytest.mark.parametrize("canceled", [0, 1])
@with_api
async def test_a_late_withdrawal_keeps_a_lock_that_the_same_lease_has_won(client, api, monkeypatch, canceled):
    async def delayed(*arguments):
        await reconnected.wait()
        await withdraw(*arguments)

    reconnected, withdraw = asyncio.Event(), Locks._withdraw
    monkeypatch.setattr(Locks, "_withdraw", delayed)
    holder = await (await contend(client, api, 1))
    requests = [await contend(client, api, 2), call(api_of(client), "lock/lock", name=b"l", lease=2)]
    await asyncio.wait(requests, timeout=0.05)
    requests[canceled].cancel()
    await call(api, "lock/unlock", key=holder.key)
    won = await requests[1 - canceled]
    reconnected.set()
    await asyncio.wait(requests)
    assert [each.key for each in await client.range("l/")] == [won.key]


@with_api
async def test_a_canceled_retry_leaves_the_queue(client, api):
    await (await contend(client, api, 1))
    requests = [await contend(client, api, 2), call(api, "lock/lock", name=b"l", lease=2)]
    await asyncio.wait(requests, timeout=0.05)
    for request in requests:
        request.cancel()
    await asyncio.wait(requests)
    assert [each.key for each in await client.range("l/")] == [b"l/1"]


@with_api
async def test_a_rejected_request_without_a_lease_leaves_none_behind(client, api):
    with pytest.raises(EtcdError):
        await call(api, "lock/lock", name=b"l" * 100_000)
    assert await client.leases() == []
