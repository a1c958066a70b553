"""Generates the configuration of a local three-node cluster, for installations that have no configs/ directory."""

from __future__ import annotations

from pathlib import Path

from zraft.errors import ConfigError

NODES = ("n1", "n2", "n3")
FIRST_PORT = 7101
PEER_PORT_OFFSET, JSON_PORT_OFFSET = 100, 200
"""Offsets from a node's client port to its peer port and its JSON lines port."""

_TEMPLATE = """\
# One of three nodes that form a cluster on this machine: zraft-cluster runs all three, zraft-node only this one.
node: {node}
data_dir: var/{node}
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


def _render(node: str, first_port: int) -> str:
    members = [
        f'  {name}: {{client: "tcp://127.0.0.1:{port}", peer: "tcp://127.0.0.1:{port + PEER_PORT_OFFSET}"}}'
        for port, name in enumerate(NODES, first_port)
    ]
    json_port = first_port + NODES.index(node) + JSON_PORT_OFFSET
    return _TEMPLATE.format(node=node, members="\n".join(members), json_port=json_port)


def write_configs(directory: Path, first_port: int = FIRST_PORT, auth: bool = False) -> list[Path]:
    """Write n1.yaml, n2.yaml and n3.yaml, and return their paths. The client ports start at `first_port`.

    `auth` also generates credentials. Raises ConfigError if a file cannot be written, or exists and may be in use.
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
            path.write_text(_render(node, first_port) + _AUTH_SETTINGS * auth, encoding="utf-8")
    except OSError as error:
        raise ConfigError(f"{error.filename}: cannot write this file: {error.strerror}") from error
    return paths
