"""`set-aside` and safety stops beside older releases."""

from __future__ import annotations

from contextlib import closing
from pathlib import Path

import pytest

from tests.cluster.cluster import wait_for_cluster_id
from tests.compatibility.released import CURRENT_CODE, Cluster, Node, cli, releases_since
from zraft.errors import SafetyStop
from zraft.local.cluster import eventually
from zraft.storage.disk import RealDisk
from zraft.storage.repairs import Repairs

SECONDS = 60.0


def set_aside(cluster: Cluster, node: Node, *options: str) -> None:
    node.kill()
    cli(CURRENT_CODE, "-c", cluster.folder / f"{node.name}.yaml", "set-aside", *options)
    node.start()


def role(cluster: Cluster, node: Node) -> str:
    return cluster.statuses([node]).get(node.name, {}).get("role", "")


@pytest.mark.parametrize("version", releases_since("0.4.0"))
def test_a_release_waits_although_its_configuration_could_bootstrap(releases: dict[str, Path], version: str) -> None:
    with Cluster(releases[version], nodes=1) as cluster:
        cluster.start()
        [node] = cluster.nodes.values()
        set_aside(cluster, node, "--abandon", wait_for_cluster_id(cluster))
        eventually("n1 waits", lambda: role(cluster, node) == "joining", SECONDS)
        assert cluster.statuses()["n1"]["recent_repairs"] == 0


def test_a_damaged_node_returns_under_a_leader_that_cannot_repair(releases: dict[str, Path]) -> None:
    with Cluster(releases["0.3.0"], election_timeout_ms=[1500, 3000]) as cluster, cluster.client(SECONDS) as client:
        cluster.start()
        client.set("key", "value")
        cluster.wait_converged(SECONDS)
        node = cluster.followers()[0]
        node.kill()
        max((cluster.folder / node.name).glob("*.wal")).unlink()
        node.code = CURRENT_CODE
        node.start()
        eventually("it waits for a repair", lambda: role(cluster, node) == "damaged", SECONDS)

        members = ("-e", ",".join(cluster.endpoints), "members")
        cli(CURRENT_CODE, *members, "remove", node.name)
        set_aside(cluster, node)
        eventually("it waits to be added", lambda: role(cluster, node) == "joining", SECONDS)
        cli(CURRENT_CODE, *members, "add", node.name, "--peer", node.peer, "--client", node.endpoint)
        assert [member["role"] for member in client.members()] == ["voter"] * 3
        assert len(cluster.wait_converged(SECONDS)) == 3


def test_a_rollback_does_not_end_a_safety_stop(releases: dict[str, Path]) -> None:
    with Cluster(releases["0.4.0"]) as cluster:
        cluster.start()
        cluster.wait_converged(SECONDS)
        node = cluster.followers()[0]
        node.kill()
        data_dir = cluster.folder / node.name
        with closing(Repairs(RealDisk(), str(data_dir), lambda: 7, lambda: 0, 3)) as repairs:
            repairs.begin(str(SafetyStop("a conflict")), True, lambda: None)
        node.start()

        def waiting() -> str:
            return cluster.statuses([node]).get(node.name, {}).get("repair", {}).get("waiting", "")

        eventually("it has waited for a leader in vain", lambda: "salvage" in waiting(), SECONDS)
        assert not (data_dir / "damaged").exists()
        node.kill()
        node.code = CURRENT_CODE
        node.start()
        eventually("the stop holds", lambda: "until you decide" in waiting(), SECONDS)
        cli(CURRENT_CODE, "-e", ",".join(cluster.endpoints), "--timeout", "30", "members", "replace", node.name)
        assert len(cluster.wait_converged(SECONDS)) == 3
