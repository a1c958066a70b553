"""The errors of a cluster without a leader name the cause and what to run."""

import re
import shlex
from dataclasses import replace
from pathlib import Path

import pytest

import zraft
from tests.cluster.cluster import Cluster, eventually
from tests.patience import PATIENT_SECONDS
from tests.wording import facts, mentions
from zraft import testing
from zraft.node.config import load_config
from zraft.node.process import start_commands


def error_of_set(endpoint):
    with zraft.Client(endpoint, timeout=1.5) as client, pytest.raises(zraft.Unavailable) as raised:
        client.set("k", "v")
    return str(raised.value)


def wait_for_error(endpoint, template):
    """A node needs a second to tell a missing member from a slow one."""
    return eventually(template, lambda: re.search(f".*{facts(template)}.*", error_of_set(endpoint)), 30)[0]


@pytest.mark.slow
def test_a_node_without_a_leader_says_why(tmp_path):
    with Cluster(tmp_path) as cluster:
        n1, n2, n3 = cluster.nodes.values()
        n3.start()
        error = wait_for_error(n3.endpoint, "first election ... n1, n2")
        commands = [shlex.split(command) for command in re.findall("`(.*?)`", error)]
        assert [(Path(program).name, Path(file)) for program, file in commands] == [
            ("zraft-node", node.config_path) for node in (n1, n2)
        ]
        assert mentions(n3.log(), "first election ... zraft-node ... n1.yaml ... zraft-node ... n2.yaml")

        n1.start()
        n2.start()
        cluster.leader()
        cluster.wait_converged()  # a leader alone does not mean that it has heard from both remaining voters
        cluster.run("zraft-cli", f"--timeout={PATIENT_SECONDS}", "members", "remove", "n3")
        eventually("n3 knows of its removal", lambda: n3.status()["role"] == "removed")
        n2.kill()
        wait_for_error(n1.endpoint, "no quorum ... n2 ... zraft-node ... n2.yaml")
        n1.kill()
        assert "quorum" not in wait_for_error(n3.endpoint, "not a member")


def test_only_a_private_node_without_authentication_reveals_paths():
    with testing.Cluster(2) as cluster:
        config = load_config(cluster.nodes["n1"].config_path)
        assert list(start_commands(config)) == ["n2"]
        assert start_commands(replace(config, auth_dir=cluster.folder)) == {}
        assert start_commands(replace(config, bind_client="tcp://0.0.0.0:7101")) == {}


def test_a_stale_read_is_not_suggested_before_the_first_election(tmp_path):
    def explained_error():
        error = cluster.run("zraft-cli", "--timeout", "1.5", "get", "k", status=3).stderr
        return "first election" in error and error

    with Cluster(tmp_path) as cluster:
        cluster.nodes["n1"].start()
        assert "--stale" not in eventually("the node says why it has no leader", explained_error, 60)
