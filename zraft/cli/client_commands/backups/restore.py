"""zraft-cli restore and recover: create a new cluster from a backup, or from one surviving node."""

from collections.abc import Mapping
from pathlib import Path

import click

from zraft.cli.shared.files import FILE, progress_bar, seekable_input
from zraft.cli.shared.output import echo
from zraft.cli.shared.program import Parsed
from zraft.cli.shared.session import CliSession, SessionCommand
from zraft.client.endpoints import resolve_endpoints
from zraft.errors import ConfigError
from zraft.node.config import Addresses, Config, load_config, parse_address, parse_node_id
from zraft.system.platforms import require_unix
lazy from zraft.cli.shared import recovery
lazy from zraft.node import offline
lazy from zraft.node.offline.old_data import replaced_data
lazy from zraft.raft import Address, Membership


def _member(text: str) -> tuple[str, Addresses]:
    """Parse ID=CLIENT,PEER into the node ID and its client and peer addresses."""
    node, equals, addresses = text.partition("=")
    client, comma, peer = addresses.partition(",")
    if not (node and equals and comma):
        raise ValueError(f"{text!r}: expected a value like n1=tcp://127.0.0.1:7101,tcp://127.0.0.1:7201")
    return parse_node_id(node), Addresses(parse_address(client), parse_address(peer))


@click.command("restore", cls=SessionCommand, short_help="Create a new cluster from a backup.")
@click.argument("file", type=FILE)
@click.option("--data-dir", type=click.Path(path_type=Path), help="Data directory to create.")
@click.option("--node", help="ID of the node that will use the directory.")
@click.option(
    "--cluster",
    "members",
    multiple=True,
    type=Parsed("ID=CLIENT,PEER", _member),
    help="A member of the new cluster; repeat for each member.",
)
@click.option(
    "--members",
    "source",
    type=click.Choice(["backup", "config"]),
    help="Take the members from the backup, or from the configuration even if the two differ.",
)
@click.option("--replace", is_flag=True, help="Restore over a stopped node's data, which moves into a subdirectory.")
@click.option(
    "--small-revisions/--large-revisions",
    default=None,
    help="Keep revisions below 10^14, as Lua clients require. Default: small only if the backup's cluster used that.",
)
@click.pass_obj
def restore_command(
    session: CliSession,
    file: Path,
    data_dir: Path | None,
    node: str | None,
    members: tuple[tuple[str, Addresses], ...],
    source: str | None,
    replace: bool,
    small_revisions: bool | None,
) -> None:
    """Create one node's data directory for a new cluster from the backup FILE (- for stdin).

    FILE may be compressed with gzip, bzip2, xz or zstd.

    Stop the nodes, then run this for each node with the same backup, members and options. Every run prints the
    same provisional cluster ID; the nodes agree on the final ID once a quorum has started.

    `zraft-cli -c CONFIG restore FILE` reads the data directory, node ID and members from the node's configuration. If
    the membership has changed since that file was written, --members is required. Without a configuration, list the
    members with --cluster, or use --members backup.
    """
    named: Mapping[str, tuple[str, str]] = dict(members)
    addresses = [address for _, pair in members for address in pair]
    for what, values in (("member", [name for name, _ in members]), ("address", addresses)):
        for value in values:
            if values.count(value) > 1:
                raise click.UsageError(f"the {what} {value} is named twice")
    if members and source:
        raise click.UsageError("--members and --cluster are mutually exclusive")
    config = None if session.config is None else load_config(session.config)
    if config is not None:
        data_dir, node = data_dir or config.data_dir, node or config.node
    elif source == "config":
        raise click.UsageError("--members config requires -c CONFIG")
    missing = [name for name, value in (("--data-dir", data_dir), ("--node", node)) if not value]
    missing += ["--cluster"] if not (named or config or source) else []
    if data_dir is None or node is None or missing:
        raise click.UsageError(f"missing {' and '.join(missing)}; or use -c CONFIG to read them from a configuration")
    with seekable_input(file) as path:
        named = named or _members_for(config, node, path, source)
        with progress_bar(f"{file.name} -> {data_dir}") as show:
            at = {name: Address(*pair) for name, pair in named.items()}
            made = offline.restore(path, data_dir, node, at, show, replace, small_revisions)
    cluster_id = f"{made.cluster_id:016x}"
    old = replaced_data(data_dir)
    paths = {"data_dir": str(data_dir), "old_data_dir": old and str(old)}
    session.print(
        {"node": node, **paths, **made._asdict(), "cluster_id": cluster_id, "provisional": True},
        f"{data_dir}: {node} of the new cluster {cluster_id} ({', '.join(named)}), {made.keys} keys at revision "
        f"{made.revision}",
    )
    if not session.as_json:
        if old:
            click.echo(f"the previous data is kept in {old}", err=True)
        click.echo("delayed jobs and TTLs, if any, are postponed by the age of the backup", err=True)
        click.echo("this cluster ID is provisional; the nodes choose the final one once a quorum has started", err=True)


def _members_for(config: Config | None, node: str, file: Path, source: str | None) -> Mapping[str, tuple[str, str]]:
    """Choose the members of the new cluster when --cluster was not given.

    The configuration's `cluster` usually lists the bootstrap members, which may be outdated. An ambiguous choice is an
    error: nodes restored with different members could form separate clusters that all accept writes.
    """
    membership = offline.members_in_backup(file)
    backup: Mapping[str, tuple[str, str]] = membership.voters
    if config is None or source == "backup" or (source is None and _lists_the_voters(config, membership)):
        return backup
    if config.join:
        # The `cluster` of a node that joined has no other members.
        own = config.cluster.get(node, (config.bind_client, config.bind_peer))
        if source is None and backup.get(node) == own:
            return backup
        text = "the node joined its cluster (`join: true`), so this file does not name the members"
        raise ConfigError(f"{config.source}: {text}: use --members backup, or --cluster for each of them")
    known = {address for addresses in backup.values() for address in addresses}
    if source is None and any(address in known for addresses in config.cluster.values() for address in addresses):
        raise ConfigError(
            f"{config.source}: `cluster` has {_described(config.cluster, backup)}, but the backup is of a cluster of "
            f"{_described(backup, config.cluster)}: make the same choice on every node, --members backup or "
            "--members config"
        )
    return config.cluster


def _lists_the_voters(config: Config, members: Membership) -> bool:
    """Return whether the configuration has exactly these voters. Other members may have moved since it was written."""
    return config.cluster.keys() == members.voters.keys() and all(
        tuple(at) == members.voters[name] or (name != config.node and _is_outdated(name, at, members))
        for name, at in config.cluster.items()
    )


def _is_outdated(name: str, at: tuple[str, str], members: Membership) -> bool:
    return set(at) <= {*members.voters[name], *members.former_addresses(name)}


def _described(members: Mapping[str, tuple[str, str]], others: Mapping[str, tuple[str, str]]) -> str:
    """List the members, with addresses wherever they differ from those in `others`."""
    return ", ".join(
        f"{name} ({', '.join(at)})" if name in others and others[name] != at else name for name, at in members.items()
    )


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
        others = "stop each other node and run `zraft-cli -c CONFIG set-aside` there"
        echo(f"next, {others}; then start all nodes, and add the others to {config.node}", err=True)
