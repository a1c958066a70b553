"""Until `finalize-upgrade`, a release opens a directory that this version has checkpointed, healed or repaired."""

from __future__ import annotations

from pathlib import Path

import pytest

from tests.compatibility.released import CURRENT_CODE, Cluster, Node, releases_since
from zraft.local.cluster import eventually
from zraft.protocol.levels import LEVEL_3
from zraft.storage.log.format import DATA_START

SECONDS = 60.0


def restart(cluster: Cluster, code: Path, *nodes: Node) -> None:
    for node in nodes:
        node.kill()
    for node in nodes:
        node.code = code
        node.start()
    cluster.wait_converged(SECONDS)


def segments(cluster: Cluster, node: Node) -> list[Path]:
    return sorted((cluster.folder / node.name).glob("*.wal"))


def test_a_repair_beside_an_old_follower_then_rollback_and_another_upgrade(releases: dict[str, Path]) -> None:
    old, written = releases["0.3.0"], {}
    with Cluster(old, election_timeout_ms=[1500, 3000]) as cluster, cluster.client(SECONDS) as client:
        n1, n2, n3 = cluster.nodes.values()

        def write(key: bytes) -> None:
            client.set(key, key)
            written[key] = key
            cluster.wait_converged(SECONDS)
            assert {entry.key: entry.value for entry in client.range(b"")} == written

        def status(node: Node) -> dict:
            return cluster.statuses([node]).get(node.name, {})

        def voters() -> list[str]:
            return [member["id"] for member in status(n1).get("members", ()) if member["role"] == "voter"]

        for node in cluster.nodes.values():
            node.start()
        write(b"old")
        restart(cluster, CURRENT_CODE, n2, n3)
        write(b"upgraded")
        cluster.lead("n1")

        n3.kill()
        segments(cluster, n3)[-1].unlink()
        n3.start()
        eventually("n3 waits", lambda: "older version" in status(n3).get("repair", {}).get("waiting", ""), SECONDS)
        cluster.lead("n2")
        eventually("n3 is repaired", lambda: status(n3).get("recent_repairs") and len(voters()) == 3, SECONDS)
        write(b"repaired")

        client.snapshot(n2.endpoint)
        n2.kill()
        [first] = segments(cluster, n2)
        with first.open("r+b") as file:
            file.seek(DATA_START + 40)
            file.write(b"damage")
        n2.start()
        eventually("the damage is compacted", lambda: not first.exists(), SECONDS)
        assert status(n2)["recent_repairs"] == 0

        restart(cluster, old, n2, n3)
        write(b"rolled back")
        restart(cluster, CURRENT_CODE, n1, n2, n3)
        write(b"upgraded again")
        for report in cluster.statuses().values():
            assert (report["log_damage_found"], report["snapshot_damage_found"]) == (0, 0)
            assert report["feature_level"] <= LEVEL_3


@pytest.mark.parametrize("version", releases_since("0.4.0"))
def test_a_leader_of_either_version_repairs_a_node_of_the_other(releases: dict[str, Path], version: str) -> None:
    old = releases[version]
    with Cluster(old, election_timeout_ms=[1500, 3000]) as cluster, cluster.client(SECONDS) as client:
        n1, n2, _ = cluster.nodes.values()
        n2.code = CURRENT_CODE
        cluster.start()
        for leader, damaged in ((n1, n2), (n2, n1)):
            cluster.lead(leader.name)
            client.set(damaged.name, "value")
            cluster.wait_converged(SECONDS)
            damaged.kill()
            segments(cluster, damaged)[-1].unlink()
            damaged.start()
            cluster.wait_repaired(damaged.name)
        restart(cluster, old, n2)
        assert cluster.statuses()["n2"]["recent_repairs"] == 1
        assert [entry.key for entry in client.range("")] == [b"n1", b"n2"]
