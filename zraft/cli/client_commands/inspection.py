"""zraft-cli inspect: verifies and compares backups and data directories."""

from __future__ import annotations

from collections.abc import Sequence
from pathlib import Path
from typing import TYPE_CHECKING, Any, NamedTuple

import click

from zraft.cli.client_commands.salvage import (
    describe_salvage,
    files_before_repair,
    members_json,
    read_directory,
    salvage_fields,
)
from zraft.cli.shared.files import name_of, progress_bar, seekable_input
from zraft.cli.shared.program import ExitStatus, Failure
from zraft.cli.shared.session import CliSession, SessionCommand

if TYPE_CHECKING:
    from zraft.node.offline.inspection import Inspection

INPUT = click.Path(path_type=Path, readable=False, allow_dash=True)

CONDITIONS = {
    "intact": (ExitStatus.DONE, "intact; the node can start from it"),
    "damaged": (ExitStatus.PARTIAL, "damaged; the node can start from it, and replaces the damaged files by itself"),
    "needs-repair": (ExitStatus.FAILED, "damaged; the node needs a repair from its peers"),
    "unfinished": (ExitStatus.FAILED, "unfinished"),
}


class Summary(NamedTuple):
    """The report on one input. `term` and `last_index` are those of the state that it can provide."""

    name: str
    fields: dict[str, Any]
    lines: list[str]
    term: int
    last_index: int
    status: ExitStatus = ExitStatus.DONE


@click.command("inspect", cls=SessionCommand, short_help="Verify a backup or a data directory.")
@click.argument("file", type=INPUT, metavar="PATH")
@click.argument("others", type=INPUT, nargs=-1, metavar="[PATH]...")
@click.pass_obj
def inspect_command(session: CliSession, file: Path, others: tuple[Path, ...]) -> None:
    """Verify a backup, or the data directory of a stopped node, and print a summary. Nothing is modified.

    Given several paths, also name the one with the most recent data. Use `export --backup FILE` to print the keys of
    a backup.

    Exit status: 0 intact; 1 invalid, or the node cannot start from it without a repair; 5 damaged, but the node can
    start from it.
    """
    summaries = [_directory(path) if str(path) != "-" and path.is_dir() else _backup(path) for path in (file, *others)]
    text = "\n\n".join("\n".join(summary.lines) for summary in summaries)
    if others:
        best = _best(summaries)
        data = {"inputs": [summary.fields for summary in summaries], "best": best.name}
        session.print(data, f"{text}\n\nmost recent: {best.name}")
    else:
        session.print(summaries[0].fields, text)
    statuses = {summary.status for summary in summaries}
    click.get_current_context().exit(ExitStatus.FAILED if ExitStatus.FAILED in statuses else max(statuses))


def _best(summaries: Sequence[Summary]) -> Summary:
    """Compare as an election does, because a deposed leader can have more entries, but fewer acknowledged ones."""
    usable = [summary for summary in summaries if summary.last_index]
    if not usable:
        raise Failure("none of these directories has usable data: restore a backup", ExitStatus.FAILED)
    clusters = {summary.fields["cluster_id"]: summary.name for summary in usable}
    if len(clusters) > 1:
        listed = ", ".join(f"{name} is from {cluster_id}" for cluster_id, name in clusters.items())
        raise Failure(f"cannot compare data of different clusters ({listed}): inspect each alone", ExitStatus.FAILED)
    return max(usable, key=lambda summary: (summary.term, summary.last_index))


def _backup(file: Path) -> Summary:
    from zraft.node import offline
    from zraft.node.offline.backup_stamp import read_header, stamp_in

    with seekable_input(file) as path, progress_bar(f"reading {file.name}") as show:
        state, _ = offline.read_backup(path, show)
        size = path.stat().st_size
        stamp = stamp_in(read_header(path))
    when = "not recorded"
    if stamp is not None:
        when = f"{stamp.time.isoformat(' ')}, from {stamp.node}{' with --stale' if stamp.stale else ''}"
    machine, term, members = state
    fields = {
        "file": str(file),
        "keys": machine.key_count,
        "revision": machine.revision,
        "leases": machine.lease_count,
        "index": machine.last_applied,
        "term": term,
        "cluster_id": f"{members.cluster_id:016x}",
        "bytes": size,
        "time": stamp and stamp.time.isoformat(),
        "node": stamp and stamp.node,
        "stale": stamp and stamp.stale,
        "members": members_json(members),
    }
    lines = [
        f"{name_of(file)}: whole; {size} bytes, {machine.key_count} keys at revision {machine.revision}",
        f"taken after log entry {machine.last_applied} of cluster {members.cluster_id:016x}",
        f"members: {members.describe()}",
        f"time: {when}",
    ]
    return Summary(name_of(file), fields, lines, term, machine.last_applied)


def _directory(directory: Path) -> Summary:
    from zraft.node.offline.salvage import newest_members

    found, result, is_running = read_directory(directory)
    members, (condition, reason) = newest_members(found, result.state), found.verdict
    status, verdict = CONDITIONS[condition.value]
    meta, marker, (last_index, last_term) = found.meta, found.marker, found.last_entry
    # Without `meta`, the membership tells which node has this store.
    owners = [name for name, store_id in members.stores.items() if meta and store_id == meta.store_id]
    hard_state = found.scan and found.scan.hard_state
    cluster_id = (meta and meta.cluster_id) or members.cluster_id
    fields = {
        "data_dir": str(directory),
        "condition": condition.value,
        "reason": reason or None,
        "running": is_running,
        "node": (meta and meta.node_id) or next(iter(owners), None),
        "cluster_id": f"{cluster_id:016x}" if cluster_id else None,
        "members": members_json(members),
        "term": hard_state and hard_state.term,
        "last_index": last_index,
        "last_term": last_term,
        "snapshots": [{"index": file.last_index, "intact": not file.damage} for file in found.snapshots],
        "repair": marker and {"stage": marker.stage.value, "reason": marker.reason},
        "damage": found.damage,
        "salvage": salvage_fields(result),
    }
    node, cluster, term = (fields[name] or "unknown" for name in ("node", "cluster_id", "term"))
    snapshots = [f"entry {file.last_index}{' (damaged)' if file.damage else ''}" for file in found.snapshots]
    lines = [
        f"{directory}: {verdict}{f': {reason}' if reason else ''}",
        f"node: {node}, cluster: {cluster}, term: {term}",
        f"members: {members.describe() if members.members else 'unknown'}",
        f"last entry: {last_index} of term {last_term}",
        f"snapshots: {', '.join(snapshots) or 'none'}",
        *_describe_repair(found),
        *(f"damage: {damage}" for damage in found.damage),
        *describe_salvage(result, "usable"),
    ]
    return Summary(str(directory), fields, lines, result.state.term, result.state.machine.last_applied, status)


def _describe_repair(found: Inspection) -> list[str]:
    lines = [] if found.marker is None else [f"repair: {found.marker.stage.value}; cause: {found.marker.reason}"]
    if copy := files_before_repair(found.directory):
        lines.append(f"files from before the repair: {copy}")
    return lines
