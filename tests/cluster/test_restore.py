"""Restores and migrations with real nodes."""

import json
from pathlib import Path

import pytest

from tests.unit.cli.programs import run_cli
from tests.wording import mentions
from zraft import Client, Compacted
from zraft.local.cluster import eventually
from zraft.testing import Cluster

PATIENT = {"election_timeout_ms": [1000, 2000], "heartbeat_ms": 100}


def cli(cluster: Cluster, node: str, *arguments: object, stdin: str | None = None) -> str:
    result = run_cli("-c", cluster.nodes[node].config_path, *arguments, stdin=stdin)
    assert result.exit_code == 0, result.output
    return result.stdout + result.stderr


@pytest.mark.long
def test_a_member_that_is_restored_again_waits_for_a_recovery_or_a_complete_restore(tmp_path: Path) -> None:
    backup = tmp_path / "backup"
    with Cluster(**PATIENT) as cluster, cluster.client(timeout=40) as client:
        n1, n2, n3 = cluster.nodes.values()

        def restore(*names: str) -> None:
            for name in names:
                cluster.nodes[name].kill()
                assert "before-restore-" in cli(cluster, name, "restore", "--replace", "--small-revisions", backup)
            for name in names:
                cluster.nodes[name].start()

        cluster.start()
        client.set("order", "placed")
        cli(cluster, "n1", "backup", backup)
        for node in (n1, n2, n3):
            node.kill()
        restore("n1", "n2")
        with cluster.client(timeout=40) as first:
            token = first.set("order", "paid")
        assert mentions(cli(cluster, "n1", "status"), "n3 is not admitted")
        assert "voter, not admitted" in cli(cluster, "n1", "members", "list")

        restore("n2", "n3")
        eventually("n2 and n3 wait", lambda: all("does not bootstrap" in node.log() for node in (n2, n3)), 40)
        advice = cli(cluster, "n1", "status")
        assert mentions(advice, "n1 does not have ... to finish the restore ... later writes ... A restored node waits")
        assert mentions(advice, "n2 was restored ... n1") and "survivor" not in advice
        assert all(status["leader"] is None for status in cluster.statuses().values())

        assert "unreachable" not in n2.log().rpartition("starting in term")[2]

        n1.kill()
        cli(cluster, "n1", "recover", "--yes")
        n1.start()
        with Client(n1.endpoint, timeout=40) as survivor:
            assert survivor.get("order") == b"paid"
            assert token < (token := survivor.set("order", "shipped")) < 10**14

        restore("n1")
        with cluster.client(timeout=40) as second:
            assert second.get("order") == b"placed"
            assert token < second.set("order", "placed again") < 10**14
        assert len(cluster.wait_converged()) == 3


def test_a_recovery_can_choose_small_revisions() -> None:
    with Cluster(2, **PATIENT) as cluster, cluster.client(timeout=40) as client:
        cluster.start()
        token = client.set("key", "")
        for node in cluster.nodes.values():
            node.kill()
        cli(cluster, "n1", "--timeout", "1", "recover", "--yes", "--small-revisions")
        cluster.nodes["n1"].start()
        with Client(cluster.nodes["n1"].endpoint, timeout=40) as survivor:
            assert token < survivor.set("key", "") < 10**14


def test_an_import_continues_the_revisions_of_etcd_and_ends_running_watches() -> None:
    export = json.dumps({"header": {"revision": 5_000}, "kvs": [{"key": "YQ==", "value": "MQ=="}]})
    with Cluster(1) as cluster, cluster.client(timeout=30) as client:
        cluster.start()
        watch = iter(client.watch("a", since=client.set("other", "")))
        client.set("a", "0")
        next(watch)
        for expected in (1_005_001, 1_005_002):
            cli(cluster, "n1", "import", "--continue-revisions", stdin=export)
            assert (client.get("a"), client.revision()) == (b"1", expected)
        for stale in (watch, client.watch("a", since=5_000)):
            with pytest.raises(Compacted):
                next(iter(stale))
        cli(cluster, "n1", "snapshot")
        cluster.nodes["n1"].kill()
        cluster.start()
        assert client.set("a", "2") == 1_005_003
