"""Forwarding, the console and the etcd gateway, while nodes of the previous release run."""

import asyncio

import zraft
from tests.compatibility.released import CURRENT_CODE, Cluster
from tests.unit.etcd.memory_client import api_of, call
from tests.unit.etcd.watch_client import watching
from tests.web.console import Console
from zraft import AsyncClient
from zraft.etcd.progress import MIN_SCANNED
from zraft.etcd.store import member_id_of
from zraft.local.cluster import eventually


def test_a_follower_of_either_version_forwards_to_a_leader_of_the_other(released_code):
    value = bytes(300_000)  # takes several packets in each direction
    with Cluster(released_code, nodes=2, election_timeout_ms=[1000, 2000]) as cluster:
        cluster.nodes["n2"].code = CURRENT_CODE
        cluster.start()
        for leader, follower in (("n1", "n2"), ("n2", "n1")):
            cluster.lead(leader)
            with zraft.Client(cluster.nodes[follower].endpoint, timeout=15) as client:
                client._thread._core.disable_discovery()
                client.set(leader, value)
                assert client.get(leader) == value
        assert cluster.complaints() == []


def test_the_cluster_view_shows_released_nodes(released_code):
    with Cluster(released_code, nodes=2) as cluster, Console(cluster.endpoints[:1]) as console:
        cluster.start()
        began = console.get("/api/cluster")["time"]

        def sampled_view():
            view = console.get("/api/cluster")
            return view["time"] > began + 2 and view["quorum"] and all(node["role"] for node in view["nodes"]) and view

        view = eventually("several polls have completed", sampled_view)
    found = [(node["id"], node["log"]["terms"] is not None) for node in view["nodes"]]
    assert found == [("n1", True), ("n2", True)]
    assert {link["state"] for link in view["links"]} == {"up"}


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
    for acquired in asyncio.as_completed([call(api, "lock/lock", name=b"l") for _ in range(3)]):
        await call(api, "lock/unlock", key=(await acquired).key)
    assert (await call(api, "maintenance/status")).dbSize > 1
    assert not (await call(api, "maintenance/alarm")).alarms


def test_the_gateway_works_with_a_leader_of_either_version(released_code):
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

    with Cluster(released_code, nodes=2) as cluster:
        cluster.nodes["n2"].code = CURRENT_CODE
        cluster.start()
        asyncio.run(asyncio.wait_for(scenario(), 50))
