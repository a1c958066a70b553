"""zraft-node: runs one node in the foreground."""

from __future__ import annotations

import sys
from functools import partial
from pathlib import Path

import click

from zraft.cli.new_cluster import confirm_new_cluster
from zraft.cli.shared.program import SETTINGS, Command, version_option
from zraft.config import load_config

PROGRAM = "zraft-node"


@click.command(cls=Command, context_settings=SETTINGS)
@click.argument("config", type=click.Path(path_type=Path))
@click.option(
    "--log-level",
    type=click.Choice(["debug", "info", "warning", "error"]),
    default="info",
    help="Log to stderr what is at least this important.",
)
@click.option(
    "--force-new-cluster",
    is_flag=True,
    help="First make this node the only member of a new cluster: the way out when a majority is lost for good. "
    "Says what can be lost, and asks.",
)
@click.option("--yes", is_flag=True, help="With --force-new-cluster: do not ask.")
@version_option(PROGRAM)
def cli(config: Path, log_level: str, force_new_cluster: bool, yes: bool) -> None:
    """Run the node that the file CONFIG describes, in the foreground.

    SIGTERM or Ctrl-C ends it: it hands leadership over first, then exits with status 0.
    """
    if yes and not force_new_cluster:
        raise click.UsageError("--yes goes with --force-new-cluster")
    settings = load_config(config)
    if force_new_cluster:
        confirm_new_cluster(settings, yes)
    # Imported here, because --help, --version and bad files need no sockets and threads.
    from zraft.node.process import run

    sys.exit(run(settings, log_level))


main = partial(cli.main, prog_name=PROGRAM)

if __name__ == "__main__":
    main()
