"""An access list with old keys, read by the nodes and commands of the releases that have authentication."""

from pathlib import Path

import pytest

from tests.compatibility.released import Cluster, releases_since, run_python
from tests.unit.cli.programs import run_cli
from zraft import Client
from zraft.auth import directory
from zraft.auth.node import NodeAuth
from zraft.protocol.kinds import Role


@pytest.mark.parametrize("version", ["0.2.0", "0.3.0"])
def test_a_released_node_accepts_the_new_key_and_a_pending_watch_continues(
    releases: dict[str, Path], tmp_path: Path, version: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    keys = tmp_path / "keys"
    directory.create(keys)
    path = directory.add(keys, "app", Role.WRITE)
    with Cluster(releases[version], 1, tmp_path, keys=str(keys)) as cluster:
        cluster.key = keys / "admin.key"
        cluster.start()
        with cluster.client(15.0) as admin, Client(cluster.endpoints, 15.0, path) as app:
            watch = app.watch("k", since=app.set("k", "before"))
            before = admin.status()[0]["access"]
            directory.rotate(keys, "app")
            while admin.status()[0]["access"] == before:
                assert watch.next(0.1) is None
            app.set("k", "after")
            assert watch.next(15.0).value == b"after"
            assert admin.status()[0]["access"]["trouble"] == ""
        monkeypatch.setenv("ZRAFT_CREDENTIALS", str(cluster.key))
        result = run_cli("-e", cluster.endpoints[0], "auth", "old-keys", keys)
        assert result.exit_code == 1 and "does not accept old keys" in result.stderr


@pytest.mark.parametrize("version", releases_since("0.2.0"))
def test_a_released_remove_revokes_the_old_key_for_good(
    releases: dict[str, Path], tmp_path: Path, version: str
) -> None:
    directory.create(tmp_path)
    directory.add(tmp_path, "app", Role.WRITE)
    directory.rotate(tmp_path, "app")
    (old,) = directory.read_clients(tmp_path).old_keys
    for command, *options in (["remove"], ["add", "--role", "read"]):
        done = run_python(releases[version], "-m", "zraft.cli.main", "keys", command, str(tmp_path), "app", *options)
        assert done.returncode == 0, done
        assert old not in NodeAuth(tmp_path).known()
