"""Followers serve reads and watches on real nodes. `tests/unit/client/core/reads/test_spread.py` has the faults."""

import asyncio
import shutil
from contextlib import AsyncExitStack

import pytest

import zraft
from tests.cluster.spreading import force_spreading, read_until_served, spread_reads
from tests.patience import PATIENT_SECONDS
from tests.unit.etcd.memory_client import api_of, call
from tests.unit.etcd.watch_client import watching
from zraft.actors.frontend.crowds import CROWD
from zraft.auth import directory as auth_directory
from zraft.client.adapters import AsyncAdapter
from zraft.local.cluster import Cluster, eventually
from zraft.protocol.kinds import Role


class SeparateLists(Cluster):
    """Each node has its own copy of the access list, as on separate machines."""

    def copy_lists(self, nodes):
        for node in nodes:
            shutil.copytree(self.folder / "keys", self.folder / f"keys-{node.name}", dirs_exist_ok=True)

    def make_node(self, config):
        return super().make_node({**config, "auth_dir": str(self.folder / f"keys-{config['node']}")})


def watches_on(cluster, nodes):
    return sum(status["client_watches"] for status in cluster.statuses(nodes).values())


def test_watchers_at_followers_miss_nothing_when_nodes_stop(tmp_path):
    async def scenario():
        async with AsyncExitStack() as stack:
            writer, *clients = [
                await stack.enter_async_context(zraft.AsyncClient(cluster.endpoints, PATIENT_SECONDS))
                for _ in range(CROWD + 9)
            ]
            for client in clients:  # whether this machine can deliver enough events for a crowd depends on its load
                AsyncAdapter(client).force_spreading()
            since = await writer.set("k", "")
            watches = [await client.watch("k", since=since) for client in clients]

            async def change():
                revision = await writer.set("k", "")
                assert {(await watch.next(PATIENT_SECONDS)).revision for watch in watches} == {revision}

            for end in (lambda node: node.stop(), cluster.kill_node):
                while not (homes := [each for each in cluster.followers() if watches_on(cluster, [each])]):
                    await change()
                end(follower := homes[0])
                await change()
                cluster.restart_node(follower)
            cluster.kill_node(cluster.leader())
            await change()

    with Cluster(folder=tmp_path) as cluster:
        cluster.start()
        asyncio.run(scenario())
        assert cluster.complaints() == []


def test_a_follower_enforces_prefixes_and_a_revocation_that_only_the_leader_knows(tmp_path):
    with SeparateLists(folder=tmp_path, auth=True, election_timeout_ms=[1500, 3000]) as cluster:
        credentials = auth_directory.add(cluster.folder / "keys", "web", Role.WRITE, prefixes=[b"web/"])
        cluster.copy_lists(cluster.nodes.values())
        cluster.start()
        leader, followers = cluster.leader(), cluster.followers()
        with zraft.Client(cluster.endpoints, PATIENT_SECONDS, credentials=credentials) as client:
            force_spreading(client)
            read_until_served(cluster, client, followers, "web/k")
            with pytest.raises(zraft.PermissionDenied):
                client.get("other")
            watch = client.watch("web/k")

            def is_spread():
                revision = client.set("web/k", "")
                assert watch.next(PATIENT_SECONDS).revision == revision
                return watches_on(cluster, followers)

            eventually("a follower holds the watch", is_spread, PATIENT_SECONDS)
            auth_directory.remove(cluster.folder / "keys", "web")
            cluster.copy_lists([leader])
            with pytest.raises(zraft.PermissionDenied):
                watch.next(PATIENT_SECONDS)
            served = spread_reads(cluster, followers)
            with pytest.raises((zraft.PermissionDenied, zraft.Unavailable)):
                client.get("web/k", timeout=2)
            assert spread_reads(cluster, followers) == served


def test_a_gateway_that_spreads_its_reads_reports_each_new_term(tmp_path):
    async def scenario():
        async with zraft.AsyncClient(cluster.endpoints, PATIENT_SECONDS) as client:
            AsyncAdapter(client).force_spreading()
            api = api_of(client)
            stream = await watching(api)
            for _ in range(2):
                followers = cluster.followers()
                term, served = cluster.statuses()[followers[0].name]["term"], spread_reads(cluster, followers)
                while True:
                    revision = (await call(api, "kv/put", key=b"a")).header.revision
                    assert await stream.revisions_until(revision) == [revision]
                    found = await call(api, "kv/range", key=b"a")
                    assert found.kvs[0].mod_revision == revision
                    if found.header.raft_term >= term and spread_reads(cluster, followers) > served:
                        break
                cluster.restart_node(cluster.leader())

    with Cluster(folder=tmp_path) as cluster:
        cluster.start()
        asyncio.run(scenario())
