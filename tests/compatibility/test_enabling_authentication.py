"""Enables authentication on a cluster that 0.1.0 has set up, and then rotates its credentials."""

import time
from collections.abc import Callable
from pathlib import Path

import pytest
import yaml

from tests.compatibility.released import CURRENT_CODE, Cluster
from zraft import Client
from zraft.auth import directory as keys
from zraft.errors import ZraftError
from zraft.local.cluster import eventually

THREADS = [
    ["frontend", "transport", "consensus", "applier", "election_timer", "log_writer"],
    ["snapshot_writer"],
    ["json_gateway"],
]
"""The thread layout that 0.1.0 documents, which has no authenticator."""
VALUES = {f"k{number}": str(number).encode() for number in range(50)}
PAUSE_SECONDS = 15.0
"""An upper bound on the downtime, even on a busy machine."""


def restart_with_auth(cluster: Cluster, at_once: bool) -> None:
    """Restart every node with the credentials in the cluster's directory."""
    for node in cluster.nodes.values():
        node.config["auth_dir"] = str(cluster.folder / "keys")
        node.config_path.write_text(yaml.safe_dump(node.config))
        if not at_once:
            assert node.stop() == 0, node.log()
            node.start()
    if at_once:
        for node in cluster.nodes.values():
            assert node.stop() == 0, node.log()
        for node in cluster.nodes.values():
            node.start()


def change_and_wait(cluster: Cluster, change: Callable[[], None]) -> None:
    """Make a change, and wait until a client with the new credentials can read all values."""
    began = time.monotonic()
    change()
    while True:
        try:
            with Client(cluster.endpoints, 1.0, cluster.folder / "keys" / "admin.key") as client:
                assert {entry.key.decode(): entry.value for entry in client.range("k")} == VALUES
                return
        except ZraftError:
            assert time.monotonic() - began < PAUSE_SECONDS, cluster.logs()


def wait_for_every_node(cluster: Cluster) -> None:
    """Two nodes already serve clients while the third is still starting."""
    with Client(cluster.endpoints, PAUSE_SECONDS, cluster.folder / "keys" / "admin.key") as client:
        eventually("every node responds", lambda: all("error" not in report for report in client.status()))


@pytest.mark.sample(1)
@pytest.mark.parametrize("at_once", [False, True])
def test_authentication_is_enabled_and_credentials_are_rotated(releases: dict[str, Path], at_once: bool) -> None:
    with Cluster(releases["0.1.0"], insecure=True, threads=THREADS) as cluster:
        cluster.start()
        cluster.restart(CURRENT_CODE)
        with cluster.client(PAUSE_SECONDS) as client:
            for key, value in VALUES.items():
                client.set(key, value)
        keys.create(cluster.folder / "keys")
        change_and_wait(cluster, lambda: restart_with_auth(cluster, at_once))
        wait_for_every_node(cluster)
        assert "`insecure: true` has no effect" in cluster.nodes["n1"].log()
        with (
            pytest.raises(ZraftError, match="requires authentication"),
            Client(cluster.endpoints, 1.0, "") as client,
        ):
            client.get("k1")

        key = cluster.folder / "keys" / "admin.key"
        old = key.read_text()
        with Client(cluster.endpoints, PAUSE_SECONDS, key) as client:
            assert client.get("k1") == VALUES["k1"]
            keys.renew(cluster.folder / "keys")
            change_and_wait(cluster, lambda: restart_with_auth(cluster, at_once))
            assert client.get("k1") == VALUES["k1"], "a client reloads its credentials"
        wait_for_every_node(cluster)
        (cluster.folder / "old.key").write_text(old)
        with Client(cluster.endpoints, 1.0, cluster.folder / "old.key") as client, pytest.raises(ZraftError):
            client.get("k1")
        assert cluster.complaints() == []
