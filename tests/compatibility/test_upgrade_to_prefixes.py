"""Restricted credentials during a rolling upgrade from 0.2.0."""

from pathlib import Path

import pytest

from tests.compatibility.released import CURRENT_CODE, Cluster, run_python
from zraft import Client, PermissionDenied
from zraft.auth import directory
from zraft.protocol.kinds import Role


def test_a_running_client_is_denied_until_the_upgrade_is_finalized(releases: dict[str, Path], tmp_path: Path) -> None:
    keys = tmp_path / "keys"
    directory.create(keys)
    restricted = directory.add(keys, "app", Role.WRITE, [b"app/"])
    with Cluster(releases["0.2.0"], 2, tmp_path, keys=str(keys)) as cluster:
        cluster.key = keys / "admin.key"
        cluster.start()
        with cluster.client(30) as admin, Client(cluster.endpoints, 30, restricted) as app:
            admin.set("app/k", "old")
            for name, node in cluster.nodes.items():
                node.code = CURRENT_CODE
                cluster.restart_node(name)
                cluster.lead(name)
                with pytest.raises(PermissionDenied, match="finalize-upgrade"):
                    app.set("app/k", "early")
                assert len({status["state_hash"] for status in cluster.wait_converged().values()}) == 1
            admin.finalize_upgrade()
            assert app.cas("app/k", "old", "new")
        assert cluster.complaints() == []


def test_remove_revokes_what_0_2_0_left_behind(releases: dict[str, Path], tmp_path: Path) -> None:
    directory.create(tmp_path)
    directory.add(tmp_path, "app", Role.WRITE, [b"app/"])
    for command, *options in (["remove"], ["add", "--role", "read"]):
        done = run_python(releases["0.2.0"], "-m", "zraft.cli.main", "keys", command, str(tmp_path), "app", *options)
        assert done.returncode == 0, done
    directory.remove(tmp_path, "app")
    assert [client.name for client in directory.read_clients(tmp_path).by_key.values()] == ["admin"]
