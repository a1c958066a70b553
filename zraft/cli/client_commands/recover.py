"""zraft-cli recover: creates a new cluster from one surviving node."""

from __future__ import annotations

import click

from zraft.cli.shared.output import echo
from zraft.cli.shared.session import CliSession, SessionCommand
from zraft.client.endpoints import resolve_endpoints
from zraft.node.config import load_config
from zraft.system.platforms import require_unix


@click.command("recover", cls=SessionCommand, short_help="Recover from permanent loss of quorum.")
@click.option("--yes", is_flag=True, help="Skip the confirmation. The command then fails if there is a warning.")
@click.option("--ignore-warnings", is_flag=True, help="With --yes: proceed even if a running member may hold more.")
@click.option("--small-revisions", is_flag=True, help="Keep revisions below 10^14, as Lua clients require.")
@click.pass_obj
def recover_command(session: CliSession, yes: bool, ignore_warnings: bool, small_revisions: bool) -> None:
    """Make a stopped node the only member of a new cluster, after a majority of the members is permanently lost.

    Run `zraft-cli -c CONFIG recover` on the best survivor, which `zraft-cli status` names, as the node's user. Leave
    the other survivors running: the command queries them with the node's own key, and waits for --timeout. It refuses
    if they are a quorum together with this node, and warns if one has a newer log. -e adds endpoints to query.

    The old data is kept in DATA_DIR/before-recovery-N. The command is safe to interrupt and to repeat.

    Exit status: 0 the node is the only voter and can be started; 1 refused or failed.
    """
    require_unix("this command")
    if session.config is None:
        raise click.UsageError("missing -c CONFIG, the configuration file of the node to recover")
    config = load_config(session.config)
    endpoints = resolve_endpoints(session.endpoint) if session.endpoint else ()
    # Imported here, because --help and usage errors do not need the state machine and pyzmq.
    from zraft.cli.shared import recovery

    result = {"node": config.node, "data_dir": str(config.data_dir)}
    with recovery.load_survivor(config) as survivor:
        if note := recovery.sole_voter_note(survivor):
            cluster_id = f"{survivor.state.members.cluster_id:016x}"
            session.print({**result, "recovered": False, "cluster_id": cluster_id}, f"{note}: start it")
            return
        made, old = recovery.recover(
            config,
            survivor,
            yes=yes,
            ignore_warnings=ignore_warnings,
            endpoints=endpoints,
            seconds=session.timeout,
            small_revisions=small_revisions,
        )
    cluster_id = f"{made.cluster_id:016x}"
    session.print(
        {**result, "recovered": True, **made._asdict(), "cluster_id": cluster_id, "old_data": str(old)},
        f"new cluster {cluster_id} of {config.node} alone, with {made.keys} keys; the old data is in {old}",
    )
    if not session.as_json:
        echo(f"next, stop the other nodes and move their data aside; then start {config.node} and add them", err=True)
