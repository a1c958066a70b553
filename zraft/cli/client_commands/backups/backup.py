"""zraft-cli snapshot and backup: take snapshots on demand, and copy one to a file."""

import os
from collections.abc import Sequence
from contextlib import suppress
from datetime import UTC, datetime
from pathlib import Path

import click

from zraft.cli.shared import output
from zraft.cli.shared.files import buffered_stdout, new_file
from zraft.cli.shared.program import ExitStatus, Failure, WholeNumber, cleanup_on_signals, status_for
from zraft.cli.shared.session import CliSession, SessionCommand, require_response
from zraft.diagnosis import ClusterView
from zraft.errors import InvalidRequest, OutcomeUnknown, Unavailable, ZraftError
lazy from zraft.cli.client_commands.backups.backup_directory import rotate, unused_path
lazy from zraft.cli.client_commands.backups.backup_download import Download
lazy from zraft.cli.habits import advice_for
lazy from zraft.client.requests import SavedSnapshot
lazy from zraft.node.offline.backup_stamp import Stamp

SNAPSHOT_SECONDS = 600.0
"""How long a node may take to write a snapshot."""
RECORD_SECONDS = 1.0


# --- snapshot


@click.command("snapshot", cls=SessionCommand, short_help="Take snapshots and compact the Raft log.")
@click.argument("nodes", nargs=-1, metavar="[NODE]...")
@click.pass_obj
def snapshot_command(session: CliSession, nodes: tuple[str, ...]) -> None:
    """Make each NODE take a snapshot and compact its log. The default is all members.

    With -e, the default is the nodes at those addresses. If one of the default nodes does not respond, the others still
    take their snapshots, and the exit status is 3.

    Nodes also do this automatically, according to `snapshot` in their configuration. The log is kept back to the
    previous snapshot, in case the latest one turns out to be corrupt.
    """
    saved: dict[str, SavedSnapshot] = {}
    failures: list[Failure] = []
    with session.connect() as client:
        cluster = session.survey(client, all_members=bool(nodes))
        _require_known(nodes, cluster)
        reports = require_response(cluster).responding_members
        endpoints = {report["node"]: report["endpoint"] for report in reports if not report.get("forwarded")}
        for name in nodes:
            if name not in endpoints:
                names = ", ".join(sorted(endpoints))
                raise Failure(f"{name} is not responding; available nodes: {names}", ExitStatus.UNAVAILABLE)
        for name in dict.fromkeys(nodes or sorted(endpoints)):
            try:
                saved[name] = client.snapshot(endpoints[name], timeout=max(session.timeout, SNAPSHOT_SECONDS))
            except (InvalidRequest, OutcomeUnknown, Unavailable) as error:
                failures.append(Failure(f"{name}: {error}", status_for(error)))
    if not nodes and (silent := [name for name in cluster.members if name not in endpoints and cluster.covers([name])]):
        failures.append(Failure(f"{', '.join(silent)}: no response, so no snapshot was taken", ExitStatus.UNAVAILABLE))
    if saved or session.as_json:
        data = [{"node": name, "index": index, "bytes": size} for name, (index, size) in saved.items()]
        rows = [(name, str(index), str(size)) for name, (index, size) in saved.items()]
        session.print_table(data, ("NODE", "SNAPSHOT", "BYTES"), rows)
    for failure in failures[:-1]:
        failure.show()
    if failures:
        raise failures[-1]


def _require_known(nodes: Sequence[str], cluster: ClusterView) -> None:
    """Raise Failure for a name that is not a member's. In etcdctl and consul, `snapshot` takes a subcommand instead."""
    known = cluster.names
    unknown = next((name for name in nodes if name not in known), None)
    if unknown is None:
        return
    if advice := advice_for(["snapshot"], [unknown]):
        raise Failure(f"unknown node {unknown!r}. {advice}", ExitStatus.USAGE)
    if known:
        raise Failure(f"unknown node {unknown!r}; the nodes are: {', '.join(known)}", ExitStatus.UNAVAILABLE)


# --- backup


@click.command("backup", cls=SessionCommand, short_help="Copy all keys to a new file.")
@click.argument("file", type=click.Path(readable=False, allow_dash=True))
@click.option("--stale", is_flag=True, help="Back up one node without a quorum. Recent writes may be missing.")
@click.option(
    "--keep",
    type=WholeNumber(1),
    metavar="N",
    help="If FILE is a directory, keep only this cluster's N newest backups.",
)
@click.pass_obj
def backup_command(session: CliSession, file: str, stale: bool, keep: int | None) -> None:
    """Write a consistent backup of all keys to the new file FILE, or to stdout if FILE is -.

    The backup contains every write acknowledged before the command started. It is a snapshot of one node, which keeps
    serving requests. If that node fails, or makes no progress for twice the --timeout, another one is used. Use
    `restore` to create a new cluster from the backup. With authentication, this requires the admin role.

    If FILE is a directory, the backup gets a timestamped name in it. --keep then deletes older backups, but only after
    a success, and only those of the same cluster that still have their generated names.
    """
    to_stdout = file == "-"
    to_directory = not to_stdout and os.path.isdir(file)
    if not to_directory and (keep or file.endswith(("/", os.sep))):
        # It is not created, because a missing directory may be a volume that is not mounted.
        raise click.UsageError(f"{file} is not a directory{', which --keep requires' if keep else ''}")
    if keep and stale:
        raise click.UsageError("--keep and --stale are mutually exclusive: a stale backup must not displace others")
    now = datetime.now(UTC).replace(microsecond=0)
    path = unused_path(Path(file), now) if to_directory else Path(file)
    with cleanup_on_signals(), session.connect() as client:  # a scheduler ends a late job with SIGTERM
        with buffered_stdout() if to_stdout else new_file(path) as target:
            download = Download(session, client, 0 if stale else client.revision(), target)
            node, index = download.run(Stamp(now, "", stale, path.name if to_directory else ""))
            size = target.tell()
        # Every node is told, so that the metric outlives any one of them.
        for report in () if stale else download.responding:
            with suppress(ZraftError):
                client.record_backup(report["endpoint"], timeout=RECORD_SECONDS)
    deleted, warnings = rotate(path, keep) if keep else ([], [])
    if session.as_json:
        result = {"file": str(path), "node": node, "index": index, "bytes": size, "time": now.isoformat()}
        failures = {name: str(failure) for name, failure in download.failures.items()}
        output.print_json({**result, "failures": failures, "deleted": deleted}, err=to_stdout)
    else:
        name = "stdout" if to_stdout else path
        output.echo(f"{name}: {size} bytes, the state of {node} after log entry {index}", err=to_stdout)
        for each in deleted:
            output.echo(f"deleted {each}")
    for warning in warnings:
        output.echo(f"warning: {warning}", err=True)
