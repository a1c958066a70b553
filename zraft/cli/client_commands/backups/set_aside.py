"""zraft-cli set-aside: keeps a node's data in a subdirectory, and makes the node wait to be added."""

import click

from zraft.cli.shared.files import progress_bar
from zraft.cli.shared.output import echo
from zraft.cli.shared.session import CliSession, SessionCommand
from zraft.node.config import load_config
from zraft.system.platforms import require_unix
lazy from zraft.node.offline.set_aside import set_aside


@click.command("set-aside", cls=SessionCommand, short_help="Set a node's data aside, so that it can be added again.")
@click.option("--abandon", metavar="CLUSTER_ID", help="Proceed even if this cluster needs the node for a quorum.")
@click.pass_obj
def set_aside_command(session: CliSession, abandon: str | None) -> None:
    """Move a stopped node's data to DATA_DIR/set-aside-N, and make the node wait to be added to a cluster.

    Run `zraft-cli -c CONFIG set-aside` as root or as the node's user; CONFIG needs no change. Then start the node, and
    run `members add`, or `members replace` if it is still a member.

    The command deletes nothing, and is safe to interrupt and to repeat. It refuses a running node, and a node that its
    cluster needs for a quorum, such as the survivor after `recover`.

    Exit status: 0 the node can be started; 1 refused or failed.
    """
    require_unix("this command")
    if session.config is None:
        raise click.UsageError("missing -c CONFIG, the configuration file of the node whose data to set aside")
    config = load_config(session.config)
    node, data_dir = config.node, config.data_dir
    with progress_bar(f"reading {data_dir}") as show:
        moved, old = set_aside(data_dir, node, abandon or "", show)
    text = f"{node} has no data in {data_dir}"
    if old:
        text = f"the data of {node} is {'now' if moved else 'already'} in {old}"
    session.print(
        {"node": node, "data_dir": str(data_dir), "moved": moved, "old_data": old and str(old)},
        f"{text}; it will wait to be added",
    )
    if not session.as_json:
        echo(f"next, start {node} and run `zraft-cli members add`, or `members replace` if it is a member", err=True)
        if old:
            echo(f"if this was the wrong node, set its `data_dir` to {old} instead", err=True)
