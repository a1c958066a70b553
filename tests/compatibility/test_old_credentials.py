"""Credential files that 0.2.0 wrote authenticate clients and nodes of both versions, with the same roles."""

from __future__ import annotations

from pathlib import Path

import pytest

from tests.compatibility.released import CURRENT_CODE, Cluster, cli
from zraft import Client, Unavailable
from zraft.auth import directory
from zraft.protocol.kinds import Role


def test_credential_files(releases: dict[str, Path], tmp_path: Path) -> None:
    old, keys = releases["0.2.0"], tmp_path / "keys"

    cli(old, "keys", "new", keys)
    cli(old, "keys", "add", keys, "reader", "--role", "read")
    cli(CURRENT_CODE, "keys", "add", keys, "writer", "--role", "write")
    # Two nodes have a quorum only if they authenticate each other.
    with Cluster(old, 2, tmp_path, keys=str(keys), json_role="read") as cluster:
        cluster.key = keys / "admin.key"
        cluster.nodes["n2"].code = CURRENT_CODE
        cluster.start()
        for code, node in ((CURRENT_CODE, "n1"), (old, "n2")):
            cluster.lead(node)
            connect = ("-c", cluster.nodes[node].config_path, "--key")
            cli(code, *connect, keys / "writer.key", "set", "k", node)
            cli(code, *connect, keys / "reader.key", "set", "k", "refused", status=1)
            assert cli(code, *connect, keys / "reader.key", "get", "k") == f"{node}\n"
        assert cluster.complaints() == []


def test_0_2_0_skips_restricted_clients_and_keeps_their_lines(releases: dict[str, Path], tmp_path: Path) -> None:
    def old_keys(command: str, *arguments: str) -> str:
        return cli(releases["0.2.0"], "keys", command, tmp_path, *arguments)

    def clients() -> dict[str, bool]:
        return {client.name: client.is_restricted for client in directory.read_clients(tmp_path).by_key.values()}

    directory.create(tmp_path)
    directory.add(tmp_path, "app", Role.WRITE, [bytes(range(256)), "a\u2028b".encode()], [b"shared/"])
    old_keys("add", "web", "--role", "read")
    assert [line.split()[0] for line in old_keys("list").splitlines()[1:]] == ["admin", "web"]
    old_keys("remove", "web")
    assert clients() == {"admin": False, "app": True}
    old_keys("renew")
    assert clients() == {"admin": False}


def test_a_0_2_0_node_rejects_restricted_credentials(releases: dict[str, Path], tmp_path: Path) -> None:
    keys = tmp_path / "keys"
    directory.create(keys)
    restricted = directory.add(keys, "app", Role.WRITE, [b"app/"])
    with Cluster(releases["0.2.0"], 1, tmp_path, keys=str(keys)) as cluster:
        cluster.key = keys / "admin.key"
        cluster.start()
        with cluster.client(15.0) as admin:
            admin.set("app/k", "v")
        with Client(cluster.endpoints, 2.0, restricted) as app, pytest.raises(Unavailable, match="rejected these"):
            app.get("app/k")
