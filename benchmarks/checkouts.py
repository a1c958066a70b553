"""Runs zraft from another checkout, to compare two versions."""

import os
import tempfile
from pathlib import Path
from typing import Any

import click
from peers import NotInstalled
from peers.zraft import Zraft

from zraft.local.node import Node
from zraft.testing import Cluster

THIS_CHECKOUT = Path(__file__).resolve().parents[1]

against_option = click.option(
    "--against",
    type=click.Path(exists=True, file_okay=False, resolve_path=True, path_type=Path),
    metavar="CHECKOUT",
    help="Also measure the zraft in this checkout.",
)


def program_in(checkout: Path, name: str) -> Path:
    """Return a program in the checkout's virtualenv. Raises NotInstalled."""
    path = checkout / ".venv" / "bin" / name
    if not path.exists():
        raise NotInstalled(f"{path} was not found (run {checkout / 'bin' / name} --version)")
    return path


def cache_bytecode() -> None:
    """Give child processes a new bytecode cache. Otherwise one version might compile its source on every start."""
    directory = click.get_current_context().with_resource(tempfile.TemporaryDirectory(prefix="zraft-bytecode-"))
    os.environ.update(PYTHONPYCACHEPREFIX=directory, PYTHONDONTWRITEBYTECODE="")


class OtherZraft(Zraft):
    """The nodes of another checkout. The clients are those of this one, unless they are run with `python`."""

    name = "other"

    def __init__(self, checkout: Path) -> None:
        super().__init__()
        self.python = str(program_in(checkout, "python"))
        program = program_in(checkout, "zraft-node")

        class OtherNode(Node):
            def command(self) -> list[str]:
                return [str(program), str(self.config_path)]

        class OtherCluster(Cluster):
            def make_node(self, config: dict[str, Any]) -> Node:
                return OtherNode(self.folder, config)

        self.cluster_class = OtherCluster


def others(checkout: Path | None) -> list[OtherZraft]:
    """Return the stores that `--against` adds."""
    return [] if checkout is None else [OtherZraft(checkout)]


def baselines(checkout: Path | None) -> tuple[str, ...]:
    """Return the names of the stores to which a table shows ratios."""
    return ("etcd",) if checkout is None else (OtherZraft.name, "etcd")
