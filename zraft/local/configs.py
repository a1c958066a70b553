"""The configuration of a cluster of three on this machine, for users without the configs/ of a checkout."""

from __future__ import annotations

from pathlib import Path

from zraft.errors import ConfigError

NODES = ("n1", "n2", "n3")
FIRST_PORT = 7101
PEERS, JSON_LINES = 100, 200
"""How much higher the ports for other nodes and for JSON lines are than those for clients."""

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

KEYS_FOLDER = "keys"
_KEYS = f"""\
keys: {KEYS_FOLDER}
json_role: write
"""


def render(node: str, data_root: str, programs: str = "", first_port: int = FIRST_PORT) -> str:
    """Return the configuration file of `node`. `data_root`: the folder of all data directories, relative to the file.
    `programs`: a prefix for the programs that the file names, like ``bin/``. `first_port`: as in `write_configs`."""
    members = [
        f'  {name}: {{client: "tcp://127.0.0.1:{port}", peer: "tcp://127.0.0.1:{port + PEERS}"}}'
        for port, name in enumerate(NODES, first_port)
    ]
    return _TEMPLATE.format(
        node=node,
        members="\n".join(members),
        json_port=first_port + NODES.index(node) + JSON_LINES,
        data_dir=f"{data_root}/{node}",
        cluster=f"{programs}zraft-cluster",
        single=f"{programs}zraft-node",
    )


def write_configs(directory: Path, first_port: int = FIRST_PORT, with_keys: bool = False) -> list[Path]:
    """Write n1.yaml, n2.yaml and n3.yaml into `directory`, which is created if missing, and return their paths.

    `first_port`: that of n1 for clients. The other ports are the next two, those 100 higher for the other nodes, and
    those 200 higher for JSON lines. `with_keys`: also make the keys of the cluster, in the folder `keys` there. Raises
    ConfigError if one of the files exists already, because it may be in use, or cannot be written.
    """
    paths = [directory / f"{node}.yaml" for node in NODES]
    for path in paths:
        if path.exists():
            raise ConfigError(f"{path} exists already; name another directory, or remove it first")
    try:
        directory.mkdir(parents=True, exist_ok=True)
        if with_keys:
            from zraft.auth.directory import create  # imported here, because it needs pyzmq, which is slow to import

            create(directory / KEYS_FOLDER)
        for node, path in zip(NODES, paths, strict=True):
            path.write_text(render(node, "var", first_port=first_port) + _KEYS * with_keys, encoding="utf-8")
    except OSError as error:
        raise ConfigError(f"{error.filename}: cannot write this file: {error.strerror}") from error
    return paths
