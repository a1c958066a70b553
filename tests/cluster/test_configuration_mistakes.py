"""zraft-cli health finds a wrong address that real nodes can connect to."""

import copy

import pytest
import yaml
from click.testing import CliRunner

from tests.cluster.cluster import eventually
from tests.wording import mentions
from zraft.cli.main import cli


def restart_with(cluster, node, member, **addresses):
    config = copy.deepcopy(node.config)
    config["cluster"][member.name].update(addresses)
    node.config_path.write_text(yaml.safe_dump(config))
    cluster.restart_node(node)
    cluster.wait_following(node)


def health(cluster):
    return CliRunner().invoke(cli, ["health"], env=cluster.environment).stdout


@pytest.mark.timeout(120)
def test_swapped_addresses_are_named_and_host_names_are_not(make_cluster):
    cluster = make_cluster(election_timeout_ms=[1000, 2000], heartbeat_ms=100)
    node, other = cluster.followers()
    restart_with(cluster, node, other, client=other.peer, peer=other.endpoint)
    expected = f"{node.name} has no connection to {other.name} ... {other.endpoint} ... {other.peer}"
    eventually("health names both addresses", lambda: mentions(health(cluster), expected), 45)

    restart_with(cluster, node, other, peer=other.peer.replace("127.0.0.1", "localhost"))
    eventually("all is well", lambda: health(cluster) == "all is well: n1, n2, n3\n", 45)
