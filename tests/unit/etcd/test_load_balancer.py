"""The gateway does not mistake the failure of the node behind a load balancer for an outage."""

import asyncio
from unittest.mock import AsyncMock

import pytest

from tests.unit.etcd.memory_client import MEMBERS, call, with_api
from zraft.errors import Unavailable
from zraft.etcd import store
from zraft.etcd.errors import EtcdError
from zraft.etcd.gateway import Gateway

BALANCER = "tcp://10.0.0.9:7100"


async def lose_node(client, api, endpoint, recovery_seconds):
    """Make reads fail, unless their timeout is long enough to reach another node."""

    async def revision(timeout):
        if timeout < recovery_seconds:
            raise Unavailable("timed out")

    client.report = {"endpoint": endpoint}
    await call(api, "kv/put", key=b"k")
    client.revision, client.status = revision, AsyncMock(return_value=[{"endpoint": endpoint, "error": "timed out"}])


@with_api
async def test_the_gateway_waits_for_a_load_balancer_to_choose_another_node(client, api):
    await lose_node(client, api, BALANCER, recovery_seconds=6)
    assert (await call(api, "kv/range", needs_leader=True, key=b"k")).count == 1


@pytest.mark.parametrize(("endpoint", "recovery_seconds"), [(MEMBERS[0]["client"], 6), (BALANCER, 60)])
@with_api
async def test_an_outage_is_reported(client, api, endpoint, recovery_seconds):
    await lose_node(client, api, endpoint, recovery_seconds)
    with pytest.raises(EtcdError, match="no leader"):
        await call(api, "kv/range", needs_leader=True, key=b"k")


@with_api
async def test_a_gateway_that_stops_during_an_outage_stops_looking_for_a_leader(client, api):
    """The client stays open, so only the gateway can end that task before the check for leaks."""
    async with Gateway(client, "127.0.0.1", 0) as gateway:
        await lose_node(client, gateway._api, MEMBERS[0]["client"], recovery_seconds=60)
        with pytest.raises(EtcdError, match="no leader"):
            await call(gateway._api, "kv/range", needs_leader=True, key=b"k")


@pytest.mark.parametrize("returns", [True, False])
@with_api
async def test_an_open_stream_waits_longer_for_a_leader_than_a_call(client, api, monkeypatch, returns):
    monkeypatch.setattr(store, "CHECK_LEADER_SECONDS", 0.01)
    monkeypatch.setattr(store, "STREAM_GRACE_SECONDS", 20 if returns else 0.01)
    await lose_node(client, api, MEMBERS[0]["client"], recovery_seconds=60)
    stream = asyncio.create_task(api._store.leader.monitor())
    with pytest.raises(EtcdError, match="no leader"):
        await call(api, "kv/range", needs_leader=True, key=b"k")
    if returns:
        client.revision = AsyncMock()
        while client.revision.await_count < 2 and not stream.done():  # the second read is the stream's next check
            await asyncio.sleep(0.01)
        assert stream.cancel()
    else:
        with pytest.raises(EtcdError, match="no leader"):
            await stream


@with_api
async def test_a_canceled_caller_does_not_cancel_the_leader_check_of_another(client, api, monkeypatch):
    asked, may_respond = asyncio.Event(), asyncio.Event()

    async def status(**_):
        asked.set()
        await may_respond.wait()
        return [{"leader": "n1"}]

    monkeypatch.setattr(client, "status", status)
    canceled, other = (asyncio.create_task(api._store.leader.is_known()) for _ in range(2))
    await asked.wait()
    canceled.cancel()
    may_respond.set()
    await asyncio.wait([canceled, other])
    assert not other.cancelled() and other.result()
