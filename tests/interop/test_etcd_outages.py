"""The etcd API in front of real nodes that change or lose their leader."""

import asyncio
import shutil
from contextlib import suppress

import pytest

from tests.cluster.haproxy import balanced_cluster
from tests.cluster.hidden import Hidden
from tests.unit.etcd.memory_client import api_of, call
from tests.unit.etcd.watch_client import Stream, watching
from zraft import AsyncClient
from zraft.etcd.errors import EtcdError
from zraft.etcd.store import member_id_of
from zraft.local.cluster import eventually
from zraft.testing import Cluster


def run(scenario, timeout=20):
    async def connected(cluster):
        async with AsyncClient(cluster.endpoints, timeout=timeout) as client:
            await asyncio.wait_for(scenario(cluster, client, api_of(client)), 50)

    with Cluster() as cluster:
        cluster.start()
        asyncio.run(connected(cluster))


def test_an_idle_watch_survives_compaction_and_leader_changes():
    async def scenario(cluster, client, api):
        async def compact(gateway):
            for _ in range(5):
                revision = await client.set("other", "")
            await call(gateway, "kv/compaction", revision=revision)

        stream = await watching(api)
        await compact(api_of(client))
        successor = cluster.followers()[0].name
        await call(api, "maintenance/transfer-leadership", targetID=member_id_of(successor))
        assert cluster.leader().name == successor
        with pytest.raises(EtcdError, match="bad leader transferee"):
            await call(api, "maintenance/transfer-leadership", targetID=1)
        await compact(api)
        cluster.kill_node(successor)
        revision = await client.set("a", "")
        assert [event.kv.mod_revision for event in (await stream.next()).events] == [revision]

    run(scenario)


def test_a_watch_survives_compactions_that_its_leader_never_reported():
    async def scenario(cluster, client, api):
        stream = await watching(api)
        with cluster.client(timeout=20) as other:  # blocks the event loop, so the gateway cannot poll
            for _ in range(5):
                other.compact_history(other.set("other", ""))
        cluster.kill_node(cluster.leader().name)
        revision = await client.set("a", "")
        assert [event.kv.mod_revision for event in (await stream.next()).events] == [revision]

    run(scenario)


@pytest.mark.exclusive
def test_a_frozen_node_behind_a_load_balancer_is_not_an_outage(tmp_path):
    async def scenario(balancer):
        async with AsyncClient(balancer.endpoint, 30, balancer.cluster.credentials) as client:
            api = api_of(client)
            stream = await watching(api, needs_leader=True)
            event = asyncio.create_task(stream.next())
            [report] = await client.status()
            balancer.cluster.pause(report["node"])
            await asyncio.sleep(1.5)  # the last successful check for a leader expires
            revision = (await call(api, "kv/put", needs_leader=True, key=b"a")).header.revision
            assert [each.kv.mod_revision for each in (await event).events] == [revision]
            assert (await call(api, "maintenance/status")).leader not in (0, member_id_of(report["node"]))
            assert len((await call(api, "cluster/member/list")).members) == 3
            assert await api.health_error(serializable=True) == ""

    with balanced_cluster(tmp_path, closes_sessions=False) as balancer:
        asyncio.run(asyncio.wait_for(scenario(balancer), 50))


def test_a_total_outage_is_reported_long_before_the_timeout(caplog):
    async def scenario(cluster, client, api):
        stream = await watching(api, needs_leader=True)
        for name in cluster.nodes:
            cluster.kill_node(name)
        with pytest.raises(EtcdError, match="etcdserver: no leader"):
            await stream.next()
        with pytest.raises(EtcdError, match="request timed out"):
            await call(api_of(client), "kv/put", key=b"a")
        assert any(record.name == "zraft.etcd" for record in caplog.records), "a new gateway logs the cause"

    run(scenario, timeout=600)


def test_what_works_without_a_quorum():
    async def scenario(cluster, client, api):
        await call(api, "kv/put", needs_leader=True, key=b"k", value=b"v")
        patient, impatient = await watching(api), await watching(api, needs_leader=True)
        followers = [node.name for node in cluster.followers()]
        for name in followers:
            cluster.kill_node(name)
        with pytest.raises(EtcdError, match="etcdserver: no leader"):
            await impatient.next()
        with pytest.raises(EtcdError, match="etcdserver: no leader"):
            await call(api, "kv/put", needs_leader=True, key=b"a")

        async with AsyncClient(cluster.endpoints, timeout=20) as new_client:
            restarted = api_of(new_client)
            status = await call(restarted, "maintenance/status")
            assert (status.leader, status.errors) == (0, ["etcdserver: no leader"])
            for each in (api, restarted):
                assert (await call(each, "kv/range", key=b"k", serializable=True)).kvs[0].value == b"v"
                done = await call(each, "kv/txn", success=[{"request_range": {"key": b"k", "serializable": True}}])
                assert done.responses[0].response_range.count == 1
                assert await each.health_error(serializable=True) == ""

        cluster.restart_node(followers[0])
        revision = await client.set("a", "")
        assert await patient.revisions_until(revision) == [revision]
        found = None
        while found is None:  # the gateway notices the new leader with its own next read
            await asyncio.sleep(0.05)
            with suppress(EtcdError):
                found = await call(api, "kv/range", needs_leader=True, key=b"a")
        assert found.count == 1

    run(scenario)


@pytest.mark.long
def test_a_long_outage_fails_a_renewal_but_not_a_new_watch():
    async def scenario(cluster, client, api):
        await client.grant_lease(60, 7, timeout=20)
        stream, renewals = await watching(api), Stream(api, path="lease/keepalive")
        followers = [node.name for node in cluster.followers()]
        for name in followers:
            cluster.kill_node(name)
        stream.send(create_request={"key": b"b"})
        renewals.send(ID=7)
        creation = asyncio.create_task(stream.next())
        with pytest.raises(EtcdError, match="timed out"):
            await renewals.next()
        cluster.restart_node(followers[0])
        created, renewals = await creation, Stream(api, path="lease/keepalive")
        renewals.send(ID=7)
        renewed = await renewals.next()
        assert (created.created, created.watch_id, renewed.TTL) == (True, 1, 60)
        revision = await client.set("a", "", timeout=20)
        assert await stream.revisions_until(revision) == [revision]

    run(scenario, timeout=2)


@pytest.mark.parametrize("path", ["kv/put", "cluster/member/list", "maintenance/status"])
def test_the_first_response_of_a_replaced_cluster_has_its_id(path):
    async def scenario(cluster, client, api):
        async def reported():
            return (await call(api, path, **({"key": b"k"} if path == "kv/put" else {}))).header.cluster_id

        def actual():
            # A new leader reports 0 until it has logged the id.
            return eventually(
                "an id", lambda: int(cluster.statuses().get(cluster.leader().name, {}).get("cluster_id", "0"), 16)
            )

        await call(api, "kv/put", key=b"k")
        assert await reported() == (old := actual())
        for name in cluster.nodes:
            cluster.kill_node(name)
        for name in cluster.nodes:
            shutil.rmtree(cluster.folder / name)
        await asyncio.to_thread(cluster.start)
        new = await asyncio.to_thread(actual)
        assert await reported() == new != old

    run(scenario)


def test_idle_gateways_learn_a_new_term_and_a_cut_off_one_reports_its_old_term():
    async def read(api):
        found = await call(api, "kv/range", key=b"leader", serializable=True)
        return found.kvs[0].value, found.header.raft_term

    async def scenario(old, others):
        async with (
            AsyncClient([old.endpoint], timeout=20) as cut_off_client,
            AsyncClient([node.endpoint for node in others], timeout=20) as client,
            AsyncClient(cluster.endpoints, timeout=20) as idle_client,
        ):
            cut_off, healthy, idle = map(api_of, (cut_off_client, client, idle_client))
            await call(healthy, "kv/put", key=b"leader", value=b"old")
            for api in (cut_off, idle):
                await call(api, "kv/range", key=b"leader")
            await asyncio.to_thread(cluster.isolate, old.name)
            await call(healthy, "kv/put", key=b"leader", value=b"new")
            term = (await call(healthy, "maintenance/status")).raftTerm
            while (await call(idle, "cluster/member/list")).header.raft_term < term:
                await asyncio.sleep(0.05)
            for api in (healthy, idle):
                value, reported = await read(api)
                assert value == b"new" and reported >= term
            value, reported = await read(cut_off)
            assert value == b"old" and 0 < reported < term

    with Hidden() as cluster:
        cluster.start_hidden()
        asyncio.run(asyncio.wait_for(scenario(cluster.leader(), cluster.followers()), 50))
