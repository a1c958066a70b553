"""Credential files that 0.2.0 wrote authenticate clients and nodes of both versions, with the same roles."""

from __future__ import annotations

from pathlib import Path

import pytest

from tests.compatibility.released import CURRENT_CODE, Cluster, run_python


@pytest.mark.essential
def test_credential_files(releases: dict[str, Path], tmp_path: Path) -> None:
    old, keys = releases["0.2.0"], tmp_path / "keys"

    def cli(code: Path, *arguments: object, status: int = 0) -> str:
        done = run_python(code, "-m", "zraft.cli.main", *map(str, arguments))
        assert done.returncode == status, done
        return done.stdout

    cli(old, "keys", "new", keys)
    cli(old, "keys", "add", keys, "reader", "--role", "read")
    cli(CURRENT_CODE, "keys", "add", keys, "writer", "--role", "write")
    # Two nodes have a quorum only if they authenticate each other.
    with Cluster(old, 2, tmp_path, keys=str(keys), json_role="read") as cluster:
        cluster.key = keys / "admin.key"
        cluster.nodes["n2"].code = CURRENT_CODE
        cluster.start()
        for code, node in ((CURRENT_CODE, "n1"), (old, "n2")):
            with cluster.client(15.0) as admin:
                while cluster.wait_for_leader() != node:
                    admin.transfer_leadership(node)
            connect = ("-c", cluster.nodes[node].config_path, "--key")
            cli(code, *connect, keys / "writer.key", "set", "k", node)
            cli(code, *connect, keys / "reader.key", "set", "k", "refused", status=1)
            assert cli(code, *connect, keys / "reader.key", "get", "k") == f"{node}\n"
        assert cluster.complaints() == []
