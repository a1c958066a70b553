"""`zraft-chaos damage` protects the cluster, and the salvage runbook brings back one that it was forced to destroy."""

import json

import pytest

from tests.cluster.cluster import eventually
from tests.wording import mentions
from zraft.chaos.damage import remaining_damage

pytestmark = pytest.mark.unforked  # zraft-chaos finds a node by its command line

SETTINGS = {"election_timeout_ms": [600, 1200], "repairs_per_day": 1}


def wait_healthy(cluster):
    def is_healthy():
        reports = cluster.statuses()
        return len(reports) == 3 and not any(remaining_damage(reports[name], cluster.folder / name) for name in reports)

    eventually("all nodes are undamaged voters", is_healthy, 60)


def damage(cluster, node, *arguments, status=0):
    """Run the command for a node that may be stopped."""
    return cluster.run("zraft-chaos", "-c", str(node.config_path), "damage", node.name, *arguments, status=status)


def test_damage_and_salvage(make_cluster, tmp_path):
    cluster = make_cluster(**SETTINGS)
    cluster.expected_complaints += [" ERROR "]
    n1, n2, n3 = nodes = cluster.nodes.values()
    wait_healthy(cluster)
    assert "deleted" in cluster.run("zraft-chaos", "damage", "n1", "meta", "delete").stdout
    wait_healthy(cluster)

    n2.kill()
    cluster.leader()
    # If n2 was the leader, the follower must first catch up with its successor.
    eventually("the others have caught up", lambda: all(r.get("caught_up") for r in cluster.statuses().values()))
    assert mentions(
        damage(cluster, n1, "log", "flip", status=1).stderr, "n2 ... not responding ... nothing ... --force"
    )
    assert "-c" in cluster.run("zraft-chaos", "damage", "n2", "log", "flip", status=3).stderr
    damage(cluster, n2, "log-end", "delete")
    assert mentions(damage(cluster, n2, "meta", "delete", status=1).stderr, "n2 is not healthy")
    n2.start()
    wait_healthy(cluster)
    assert "repairs_per_day" in damage(cluster, n2, "log", "flip", status=1).stderr

    with cluster.client(20) as client:
        client.set("kept", "1")
        cluster.wait_converged()
        n3.kill()
        client.set("newer", "2")
        for number in range(5):  # the damage falls on these
            client.set("filler", str(number) * 100)
    for node in (n1, n2):
        node.kill()
    files = [str(tmp_path / f"{node.name}.backup") for node in nodes]
    for node, file in zip(nodes, files, strict=True):
        if node is not n3:
            damage(cluster, node, "log-end", "truncate", "--force")
        cluster.run("zraft-cli", "salvage", str(cluster.folder / node.name), file, status=0 if node is n3 else 5)
    best = json.loads(cluster.run("zraft-cli", "-o", "json", "inspect", *files).stdout)["best"]
    for node in nodes:
        cluster.run("zraft-cli", "-c", str(node.config_path), "restore", "--replace", "--members", "config", best)
    cluster.start()
    with cluster.client(20) as client:
        assert (client.get("kept"), client.get("newer")) == (b"1", b"2")
