"""Recovery from quorum loss with real nodes, which have authentication and only their own auth directory."""

import json
import subprocess
import sys
from contextlib import ExitStack, contextmanager

import pytest
import yaml

from tests.unit.cli.programs import run_cli
from tests.wording import mentions
from zraft.auth.directory import create
from zraft.local.cluster import eventually
from zraft.testing import Cluster

PATIENT = {"election_timeout_ms": [1000, 2000], "heartbeat_ms": 100}


@pytest.fixture
def make_cluster(tmp_path):
    with ExitStack() as clusters:

        def make(size):
            cluster = clusters.enter_context(Cluster(size, tmp_path / "cluster", auth=True, **PATIENT))
            cluster.start()
            return cluster

        yield make


def as_admin(cluster, *arguments):
    """Run zraft-cli in another process, because --credentials changes the environment."""
    endpoints = ["-c", cluster.nodes["n1"].config_path, "--credentials", cluster.credentials]
    command = [sys.executable, "-m", "zraft.cli.main", *endpoints, *arguments]
    return subprocess.run(command, capture_output=True, text=True, timeout=60)


def recover(node, *options):
    return run_cli("-c", node.config_path, "--timeout", 3, "recover", "--yes", *options)


def data_dir(node):
    return node.config_path.parent / node.config["data_dir"]


@contextmanager
def started_with_the_option(*nodes):
    with ExitStack() as stack:
        for node in nodes:
            command = [sys.executable, "-m", "zraft.cli.node", node.config_path, "--force-new-cluster", "--yes"]
            log = stack.enter_context(node.log_path.open("ab"))
            process = stack.enter_context(subprocess.Popen(command, stdin=subprocess.DEVNULL, stdout=log, stderr=log))
            stack.callback(process.kill)
        yield


def test_the_best_survivor_is_named_and_recovered(make_cluster):
    cluster = make_cluster(4)
    cluster.wait_converged()
    behind, best, *lost = [*cluster.followers(), cluster.leader()]
    behind.kill()
    with cluster.client(30) as client:
        client.set("orders/1", "paid")  # its quorum includes `best`
    for node in lost:
        node.kill()
    behind.start()
    eventually("it has loaded its log", lambda: cluster.statuses([behind]).get(behind.name, {}).get("last_index"), 30)
    eventually("status names one", lambda: "best survivor" in as_admin(cluster, "status").stderr, 30)
    health = json.loads(as_admin(cluster, "-o", "json", "--timeout", "1", "health").stdout)
    assert health["best_survivor"] == best.name and f"best survivor is {best.name}" in "".join(health["troubles"])

    behind.kill()
    refused = recover(behind)
    assert refused.exit_code == 1 and mentions(refused.stderr, f"{best.name} has a newer log")
    best.kill()
    assert recover(best).exit_code == 0
    best.start()  # its configuration still lists the lost members
    with cluster.client(30) as client:
        assert client.get("orders/1") == b"paid"
    assert as_admin(cluster, "health").stdout == f"all is well: {best.name}\n"

    again = recover(behind)
    assert again.exit_code == 1 and mentions(again.stderr, f"{best.name} belongs to cluster")


@pytest.mark.long
def test_a_member_counts_towards_the_quorum_even_if_it_rejects_the_key(make_cluster, tmp_path):
    cluster = make_cluster(3)
    cluster.wait_converged()
    n1, _, n3 = cluster.nodes.values()
    n1.kill()
    n3.kill()
    create(tmp_path / "other")
    without_auth = {name: value for name, value in n1.config.items() if name not in ("auth_dir", "json_role")}
    for config in (n1.config, n1.config | {"auth_dir": str(tmp_path / "other")}, without_auth):
        n1.config_path.write_text(yaml.safe_dump(config))
        result = recover(n1, "--ignore-warnings")
        assert result.exit_code == 1 and mentions(result.stderr, "quorum ... running now: n2)")


@pytest.mark.long
def test_the_option_in_a_shared_command_line_does_not_split_the_cluster(make_cluster):
    """All pods restart at once, so none of them finds a running member."""
    cluster = make_cluster(3)
    before = {status["cluster_id"] for status in cluster.wait_converged().values()}
    nodes = list(cluster.nodes.values())
    for node in nodes:
        node.kill()
    with started_with_the_option(*nodes), cluster.client(60) as client:
        client.set("k", "v")
        eventually("all have decided", lambda: all("is ignored" in node.log() for node in nodes), 30)
        assert {status["cluster_id"] for status in client.status() if status.get("leader")} == before
    assert not [path for node in nodes for path in data_dir(node).glob("before-recovery-*")]
