"""Prefixes and ownership survive actor kills, snapshot transfer, a crash of all nodes, and a restore."""

import shutil
from concurrent.futures import ThreadPoolExecutor

import pytest

from tests.unit.cli.programs import run_cli
from zraft import Client, PermissionDenied
from zraft.auth import directory
from zraft.local.cluster import eventually
from zraft.protocol.kinds import Role
from zraft.testing import Cluster

TIMEOUT = 30.0
LEASES = {"shop": 1, "billing": 2}


@pytest.fixture
def cluster(tmp_path):
    with Cluster(3, tmp_path, auth=True, snapshot={"keep": 0}) as cluster:
        for name in LEASES:
            directory.add(tmp_path / "keys", name, Role.WRITE, [f"{name}/".encode()])
        cluster.start()
        yield cluster
        assert not cluster.complaints()


def client_of(cluster, name):
    return Client(cluster.endpoints, TIMEOUT, cluster.folder / "keys" / f"{name}.key")


def grant_leases(cluster):
    for name, lease in LEASES.items():
        with client_of(cluster, name) as client:
            client.grant_lease(3600, lease)


def check_isolation(shop):
    shop.renew_lease(LEASES["shop"])
    assert [lease.id for lease in shop.leases()] == [LEASES["shop"]]
    with pytest.raises(PermissionDenied, match="does not own"):
        shop.revoke_lease(LEASES["billing"])
    with pytest.raises(PermissionDenied, match="needs read permission"):
        shop.get("billing/k")


def test_writes_are_applied_once_or_denied_while_actors_are_killed(cluster):
    def write():
        count = 0
        while actors or not count:
            shop.set("shop/k", "v")
            count += 1
            with pytest.raises(PermissionDenied):
                shop.set("billing/k", "v")
        return count

    actors = ["frontend", "authenticator", "applier", "consensus", "log_writer", "frontend"]
    grant_leases(cluster)
    with client_of(cluster, "shop") as shop, ThreadPoolExecutor() as pool:
        writers = [pool.submit(write) for _ in range(2)]
        try:
            for actor in actors:
                cluster.kill_actor(cluster.wait_for_leader(), actor)
                check_isolation(shop)
        finally:
            actors.clear()
        assert sum(writer.result() for writer in writers) == shop.get_entry("shop/k").version


def test_ownership_survives_snapshot_transfer_a_crash_and_a_restore(cluster, tmp_path, monkeypatch):
    cluster.wait_converged()
    behind = cluster.followers()[0].name
    cluster.kill_node(behind)
    missed = max(each["last_index"] for each in cluster.statuses().values())
    grant_leases(cluster)
    with client_of(cluster, "shop") as shop, cluster.client(TIMEOUT) as admin:
        for _ in range(2):  # the log is kept back to the older snapshot
            revision = shop.set("shop/k", "v")
            for node in cluster.running:
                admin.snapshot(node.endpoint, revision)
        eventually(
            "compaction",
            lambda: cluster.statuses().get(cluster.leader().name, {}).get("compacted_index", 0) > missed,
            TIMEOUT,
        )
        cluster.restart_node(behind)
        cluster.wait_converged()
        assert cluster.statuses()[behind]["snapshot_index"], "it takes no snapshot itself, so it must have received one"
        admin.transfer_leadership(behind)
        check_isolation(shop)

        for name in cluster.nodes:
            cluster.kill_node(name)
        cluster.start()
        check_isolation(shop)

        backup = str(tmp_path / "backup")
        monkeypatch.setenv("ZRAFT_CREDENTIALS", str(cluster.credentials))
        assert run_cli("-e", ",".join(cluster.endpoints), "backup", backup).exit_code == 0
        for name, node in cluster.nodes.items():
            cluster.kill_node(name)
            shutil.rmtree(tmp_path / name)
            assert run_cli("-c", str(node.config_path), "restore", backup).exit_code == 0
        cluster.start()
        assert shop.get("shop/k") == b"v"
        check_isolation(shop)
