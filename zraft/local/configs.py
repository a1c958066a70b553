"""Generates the configuration of a local three-node cluster, for installations that have no configs/ directory."""

from __future__ import annotations

from pathlib import Path

from zraft.errors import ConfigError

NODES = ("n1", "n2", "n3")
FIRST_PORT = 7101
PEER_PORT_OFFSET, JSON_PORT_OFFSET = 100, 200
"""Offsets from a node's client port to its peer port and its JSON lines port."""

_TEMPLATE = """\
# One of three nodes that form a cluster on this machine: {cluster} runs all three, {single} only this one.
node: {node}
data_dir: {data_dir}
cluster:
{members}
json: tcp://127.0.0.1:{json_port}
election_timeout_ms: [150, 300]
heartbeat_ms: 50
snapshot: {{entries: 10000, keep: 5000}}
chaos: true
"""

AUTH_DIRECTORY = "keys"
_AUTH_SETTINGS = f"""\
auth_dir: {AUTH_DIRECTORY}
json_role: write
"""


def render(node: str, data_root: str, programs: str = "", first_port: int = FIRST_PORT) -> str:
    """Return the text of a node's configuration file.

    Args:
        node: The node's name.
        data_root: The parent of all data directories, relative to the file.
        programs: A prefix, such as `bin/`, for the program names in the file's comment.
        first_port: See `write_configs`.
    """
    members = [
        f'  {name}: {{client: "tcp://127.0.0.1:{port}", peer: "tcp://127.0.0.1:{port + PEER_PORT_OFFSET}"}}'
        for port, name in enumerate(NODES, first_port)
    ]
    return _TEMPLATE.format(
        node=node,
        members="\n".join(members),
        json_port=first_port + NODES.index(node) + JSON_PORT_OFFSET,
        data_dir=f"{data_root}/{node}",
        cluster=f"{programs}zraft-cluster",
        single=f"{programs}zraft-node",
    )


def write_configs(directory: Path, first_port: int = FIRST_PORT, auth: bool = False) -> list[Path]:
    """Write n1.yaml, n2.yaml and n3.yaml, and return their paths.

    Args:
        directory: Where to write them; created if missing.
        first_port: The client port of n1. The other nodes use the next two ports. Peer ports are 100 higher, and JSON
            lines ports 200 higher.
        auth: Whether to require authentication and generate credentials in `directory / "keys"`.

    Raises:
        ConfigError: A file cannot be written, or already exists and may be in use.
    """
    paths = [directory / f"{node}.yaml" for node in NODES]
    for path in paths:
        if path.exists():
            raise ConfigError(f"{path} already exists; remove it or choose another directory")
    try:
        directory.mkdir(parents=True, exist_ok=True)
        if auth:
            from zraft.auth.directory import create  # deferred, because pyzmq is slow to import

            create(directory / AUTH_DIRECTORY)
        for node, path in zip(NODES, paths, strict=True):
            path.write_text(render(node, "var", first_port=first_port) + _AUTH_SETTINGS * auth, encoding="utf-8")
    except OSError as error:
        raise ConfigError(f"{error.filename}: cannot write this file: {error.strerror}") from error
    return paths
