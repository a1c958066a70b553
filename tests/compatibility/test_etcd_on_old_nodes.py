"""The current etcd gateway in front of 0.2.0 nodes, and of a cluster that one of them keeps at feature level 2."""

import asyncio

import pytest

from tests.compatibility.released import CURRENT_CODE, Cluster
from tests.unit.etcd.memory_client import api_of, call
from tests.unit.etcd.watch_client import watching
from zraft import AsyncClient
from zraft.etcd.errors import EtcdError
from zraft.etcd.progress import MIN_SCANNED
from zraft.etcd.store import member_id_of


async def use_every_service(api):
    stream = await watching(api)
    for number in range(MIN_SCANNED):
        stream.send(create_request={"key": b"quiet/%d" % number})
        assert (await stream.next()).created
    revision = (await call(api, "kv/put", key=b"quiet/0-unwatched")).header.revision
    stream.send(progress_request={})
    assert (await stream.next()).header.revision == revision
    for _ in range(3):
        revision = (await call(api, "kv/put", needs_leader=True, key=b"k", value=b"v")).header.revision
    await call(api, "kv/compaction", revision=revision)
    stream.send(progress_request={})
    assert (await stream.next()).header.revision == revision
    assert (await (await watching(api, start_revision=1)).next()).compact_revision == revision
    await call(api, "kv/put", key=b"a")
    assert await stream.revisions_until(revision + 1) == [revision + 1]

    for serializable in (False, True):
        read = {"key": b"k", "serializable": serializable}
        assert (await call(api, "kv/range", **read)).count == 1
        assert (await call(api, "kv/txn", success=[{"request_range": read}])).responses[0].response_range.count == 1
    with pytest.raises(EtcdError, match="etcdserver: request is too large"):
        await call(api, "kv/put", key=b"large", value=bytes(1_200_000))

    for acquired in asyncio.as_completed([call(api, "lock/lock", name=b"l") for _ in range(3)]):
        await call(api, "lock/unlock", key=(await acquired).key)
    assert (await call(api, "maintenance/status")).dbSize > 1
    assert not (await call(api, "maintenance/alarm")).alarms


def test_the_gateway_works_with_a_leader_of_either_version(releases):
    async def scenario():
        async with AsyncClient(cluster.endpoints, timeout=20) as client:
            api = api_of(client)
            throughout = await watching(api, b"leader")
            for leader in ("n2", "n1", "n2"):
                await call(api, "maintenance/transfer-leadership", targetID=member_id_of(leader))
                await use_every_service(api)
                term = (await call(api, "maintenance/status")).raftTerm
                assert (await call(api, "kv/range", key=b"k", serializable=True)).header.raft_term == term
                revision = await client.set("leader", leader)
                assert await throughout.revisions_until(revision) == [revision]

    with Cluster(releases["0.2.0"], nodes=2) as cluster:
        cluster.nodes["n2"].code = CURRENT_CODE
        cluster.start()
        asyncio.run(asyncio.wait_for(scenario(), 50))
