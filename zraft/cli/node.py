"""zraft-node: runs one node in the foreground."""

from __future__ import annotations

import sys
from functools import partial
from pathlib import Path
from typing import TYPE_CHECKING

import click

from zraft.cli.shared.output import echo
from zraft.cli.shared.program import SETTINGS, Command, ExitStatus, Failure, version_option
from zraft.config import Config, load_config
from zraft.platforms import require_unix

if TYPE_CHECKING:
    from zraft.offline import Survivor

PROGRAM = "zraft-node"


@click.command(cls=Command, context_settings=SETTINGS)
@click.argument("config", type=click.Path(path_type=Path))
@click.option(
    "--log-level",
    type=click.Choice(["debug", "info", "warning", "error"]),
    default="info",
    help="Minimum level of the messages logged to stderr.",
)
@click.option(
    "--force-new-cluster",
    is_flag=True,
    help="Recover from permanent loss of quorum by making this node the only member of a new cluster. "
    "Explains what may be lost and asks for confirmation.",
)
@click.option("--yes", is_flag=True, help="With --force-new-cluster: skip the confirmation.")
@version_option(PROGRAM)
def cli(config: Path, log_level: str, force_new_cluster: bool, yes: bool) -> None:
    """Run the node described by the configuration file CONFIG, in the foreground.

    On SIGTERM or Ctrl-C the node transfers leadership, then exits with status 0.
    """
    require_unix("this program")
    if yes and not force_new_cluster:
        raise click.UsageError("--yes requires --force-new-cluster")
    settings = load_config(config)
    if force_new_cluster:
        _force_new_cluster(settings, yes)
    # Imported here, because --help, --version and bad files need no sockets and threads.
    from zraft.node.process import run

    sys.exit(run(settings, log_level))


def _force_new_cluster(config: Config, confirmed: bool) -> None:
    """Force a new cluster after explaining the risks and asking for confirmation. Raises Failure if declined.

    Does nothing if the node is already the only voter.
    """
    from zraft import offline
    from zraft.raft import Address

    offline.settle(config.data_dir)
    with offline.stopped_node(config.data_dir, config.node) as survivor:
        node, members = config.node, survivor.state.members
        for line in survivor.damaged:
            echo(line, err=True)
        if list(members.electorate) == [node]:  # learners do not count toward a quorum
            message = "the only voting member" if members.learners else "the only member"
            echo(f"{node} is {message} of its cluster already; starting normally", err=True)
            return
        address = Address(*config.cluster[node]) if node in config.cluster else members.members.get(node)
        if address is None:
            raise Failure(f"{node} has no address: add it to `cluster` in {config.source}", ExitStatus.USAGE)
        _explain(survivor)
        if not confirmed and not _confirm(node):
            raise Failure("nothing was changed", ExitStatus.FAILED)
        made, old = offline.force_new_cluster(survivor, address)
    echo(f"new cluster {made.cluster_id:016x} of {node} alone; the old data is in {old}", err=True)


def _explain(survivor: Survivor) -> None:
    """Print the node's state and the risks of forcing a new cluster."""
    node, (machine, term, members) = survivor.node, survivor.state
    echo(
        f"{node} holds {machine.key_count} keys at revision {machine.revision}, after log entry {machine.last_applied} "
        f"of term {term}; members: {members.describe()}.\n"
        f"It is about to become the only member of a new cluster that starts from exactly this state.\n"
        f"- Writes that were acknowledged, but that {node} does not hold, are lost.\n"
        f"- Writes that {node} holds, but that were never acknowledged, take effect.\n"
        f"- The other members cannot rejoin with their existing data: empty their data directories first.\n"
        f"Do this only if a majority of the members is permanently lost. The old data directory is kept.",
        err=True,
    )


def _confirm(node: str) -> bool:
    try:
        answer = click.prompt("Type this node's ID to continue", err=True, default="", show_default=False)
    except click.Abort:  # Ctrl-C or end of input
        click.echo(err=True)
        return False
    return bool(answer == node)


main = partial(cli.main, prog_name=PROGRAM)

if __name__ == "__main__":
    main()
