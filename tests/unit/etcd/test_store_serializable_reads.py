"""A serializable read is not older than an earlier response of the same gateway, while there is a quorum."""

import asyncio

import pytest

from tests.unit.etcd.memory_client import MemoryClient, api_of, call, intercept, time_out, with_api
from tests.unit.etcd.watch_client import watching
from zraft.client.adapters import AsyncAdapter
from zraft.etcd.errors import EtcdError
from zraft.etcd.gateway import Gateway
from zraft.protocol.kinds import RequestKind


async def lag(client):
    """Serve stale reads from a follower that has only the first write."""
    follower = MemoryClient()
    follower.responders = client.responders
    for each in (client, follower):
        await call(api_of(each), "kv/put", key=b"a", value=b"old")
    intercept(client, RequestKind.READ_HERE, follower._execute)


async def by_range(api, **fields):
    return (await call(api, "kv/range", key=b"a", serializable=True, **fields)).kvs[0].value


async def by_txn(api):
    done = await call(api, "kv/txn", success=[{"request_range": {"key": b"a", "serializable": True}}])
    return done.responses[0].response_range.kvs[0].value


@pytest.mark.parametrize("read", [by_range, by_txn])
@with_api
async def test_a_read_sees_the_write_of_another_identity(client, api, read):
    await lag(client)
    await read(api)  # it learns the term
    gateway = Gateway(client, "127.0.0.1", 0)
    await call(gateway._new_api(client, "writer"), "kv/put", key=b"a", value=b"new")
    assert await read(gateway._new_api(client, "reader")) == b"new"
    assert await read(api) == b"old", "another gateway has reported nothing, and needs no leader"


@with_api
async def test_a_read_sees_a_watch_event_and_its_revision(client, api):
    await lag(client)
    stream = await watching(api)
    revision = await client.set("a", "new")
    await stream.next()
    assert await by_range(api) == b"new"
    assert await by_range(api, revision=revision) == b"new"
    with pytest.raises(EtcdError, match="future revision"):
        await by_range(api, revision=revision + 1)


@with_api
async def test_a_read_sees_a_deletion(client, api):
    await lag(client)
    await call(api, "kv/deleterange", key=b"a")
    assert not (await call(api, "kv/range", key=b"a", serializable=True)).kvs


@pytest.mark.parametrize("quorum_read", [time_out, lambda step: asyncio.Event().wait()])
@with_api
async def test_a_lagging_node_responds_without_a_quorum(client, api, quorum_read):
    async def time_out_later(timeout):
        await asyncio.sleep(0.01)
        await time_out()

    await lag(client)
    await call(api, "kv/put", key=b"a", value=b"new")
    intercept(client, RequestKind.READ, quorum_read)
    client.revision = time_out_later
    client.report = {"role": "follower"}
    assert await by_range(api) == b"old"
    assert await by_txn(api) == b"old"


@with_api
async def test_an_overloaded_leader_does_not_cause_an_old_result(client, api):
    await lag(client)
    await call(api, "kv/put", key=b"a", value=b"new")
    intercept(client, RequestKind.READ, time_out)
    with pytest.raises(EtcdError, match="timed out"):
        await by_range(api)


@with_api
async def test_earlier_revisions_do_not_apply_to_a_restored_cluster(client, api, monkeypatch):
    await lag(client)
    await call(api, "kv/put", key=b"a", value=b"new")
    monkeypatch.setattr(AsyncAdapter, "cluster_id", 0xAA)
    assert await by_range(api) == b"old"
