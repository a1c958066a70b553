"""zraft-cli inspect and salvage: verify backups and data directories, and write a backup from what is readable."""

from collections.abc import Sequence
from pathlib import Path
from typing import Any, NamedTuple

import click

from zraft.cli.shared.files import FILE, buffered_stdout, name_of, new_file, progress_bar, seekable_input
from zraft.cli.shared.output import counted, echo, print_json
from zraft.cli.shared.program import ExitStatus, Failure, note
from zraft.cli.shared.session import CliSession, SessionCommand
from zraft.errors import is_safety_stop
from zraft.system.platforms import IS_UNIX, require_unix
lazy from zraft.cli.shared import windows
lazy from zraft.node import offline
lazy from zraft.node.offline.backup_file import read_header
lazy from zraft.node.offline.backup_stamp import stamp_in
lazy from zraft.node.offline.inspection import Inspection, inspect_directory
lazy from zraft.node.offline.old_data import last_set_aside
lazy from zraft.node.offline.salvage import Salvaged, newest_members, salvage
lazy from zraft.node.offline.state import encode_state
lazy from zraft.raft import Membership
lazy from zraft.storage.files import COPY_NAME
lazy from zraft.storage.read_only import is_in_use

INPUT = click.Path(path_type=Path, readable=False, allow_dash=True)

CONDITIONS = {
    "intact": (ExitStatus.DONE, "intact; the node can start from it"),
    "damaged": (ExitStatus.PARTIAL, "damaged; the node can start from it, and replaces the damaged files by itself"),
    "needs-repair": (ExitStatus.FAILED, "damaged; the node needs a repair from its peers"),
    "unfinished": (ExitStatus.FAILED, "unfinished"),
}

AFTER_SAFETY_STOP = (
    "warning: after a safety stop, the most recent data can lack acknowledged writes: salvage each node, and compare "
    "the output of `zraft-cli export --backup FILE`"
)


class Summary(NamedTuple):
    """The report on one input. `term` and `last_index` are those of the state that it can provide."""

    name: str
    fields: dict[str, Any]
    lines: list[str]
    term: int
    last_index: int
    status: ExitStatus = ExitStatus.DONE
    earlier_data: Sequence[Path] = ()
    has_safety_stop: bool = False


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
    if not IS_UNIX:
        file, *further = map(Path, windows.matches(str(file)))
        others = (*further, *others)
    summaries = [_directory(path) if str(path) != "-" and path.is_dir() else _backup(path) for path in (file, *others)]
    text = "\n\n".join("\n".join(summary.lines) for summary in summaries)
    if others:
        best = _best(summaries)
        data = {"inputs": [summary.fields for summary in summaries], "best": best.name}
        session.print(data, f"{text}\n\nmost recent: {best.name}")
        if any(summary.has_safety_stop for summary in summaries):
            note(AFTER_SAFETY_STOP)
    else:
        session.print(summaries[0].fields, text)
    statuses = {summary.status for summary in summaries}
    click.get_current_context().exit(ExitStatus.FAILED if ExitStatus.FAILED in statuses else max(statuses))


def _best(summaries: Sequence[Summary]) -> Summary:
    """Compare as an election does, because a deposed leader can have more entries, but fewer acknowledged ones."""
    usable = [summary for summary in summaries if summary.last_index]
    if not usable:
        earlier = " ".join(str(path) for summary in summaries for path in summary.earlier_data)
        remedy = f"inspect {earlier}" if earlier else "restore a backup"
        raise Failure(f"none of these directories has usable data: {remedy}", ExitStatus.FAILED)
    clusters = {summary.fields["cluster_id"]: summary.name for summary in usable}
    if len(clusters) > 1:
        listed = ", ".join(f"{name} is from {cluster_id}" for cluster_id, name in clusters.items())
        raise Failure(f"cannot compare data of different clusters ({listed}): inspect each alone", ExitStatus.FAILED)
    return max(usable, key=lambda summary: (summary.term, summary.last_index))


def _backup(file: Path) -> Summary:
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
        "members": _members_json(members),
    }
    lines = [
        # The plural is also for one key, because scripts parse this line.
        f"{name_of(file)}: whole; {size} bytes, {machine.key_count} keys at revision {machine.revision}",
        f"taken after log entry {machine.last_applied} of cluster {members.cluster_id:016x}",
        f"members: {members.describe()}",
        f"time: {when}",
    ]
    return Summary(name_of(file), fields, lines, term, machine.last_applied)


def _directory(directory: Path) -> Summary:
    found, result, is_running = _read_directory(directory)
    members, (condition, reason) = newest_members(found, result.state), found.verdict
    status, verdict = CONDITIONS[condition.value]
    if is_safety_stop(reason):
        verdict = "readable; the node waits for an operator's decision"
    meta, marker, (last_index, last_term) = found.meta, found.marker, found.last_entry
    # Without `meta`, the membership tells which node has this store.
    owners = [name for name, store_id in members.stores.items() if meta and store_id == meta.store_id]
    hard_state = found.scan and found.scan.hard_state
    cluster_id = (meta and meta.cluster_id) or members.cluster_id
    earlier = _earlier_data(directory)
    fields = {
        "data_dir": str(directory),
        "condition": condition.value,
        "reason": reason or None,
        "running": is_running,
        "node": (meta and meta.node_id) or next(iter(owners), None),
        "cluster_id": f"{cluster_id:016x}" if cluster_id else None,
        "members": _members_json(members),
        "term": hard_state and hard_state.term,
        "last_index": last_index,
        "last_term": last_term,
        "snapshots": [{"index": file.last_index, "intact": not file.damage} for file in found.snapshots],
        "repair": marker and {"stage": marker.stage.value, "reason": marker.reason},
        "damage": found.damage,
        "salvage": _salvage_fields(result),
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
        *(f"{contents}: {path}" for path, contents in earlier.items()),
        *(f"damage: {damage}" for damage in found.damage),
        *_describe_salvage(result, "usable"),
    ]
    state = result.state
    return Summary(
        str(directory),
        fields,
        lines,
        state.term,
        state.machine.last_applied,
        status,
        list(earlier),
        is_safety_stop(found.recorded_stop),
    )


def _describe_repair(found: Inspection) -> list[str]:
    if is_safety_stop(found.recorded_stop):
        return [found.recorded_stop]
    return [] if found.marker is None else [f"repair: {found.marker.stage.value}; cause: {found.marker.reason}"]


@click.command("salvage", cls=SessionCommand, short_help="Write a backup from a damaged data directory.")
@click.argument("data_dir", type=click.Path(path_type=Path, file_okay=False, readable=False))
@click.argument("file", type=FILE)
@click.pass_obj
def salvage_command(session: CliSession, data_dir: Path, file: Path) -> None:
    """Write the most recent backup that a stopped node's DATA_DIR allows to FILE (- for stdout).

    The backup has the newest usable snapshot and every log entry that provably continues it. DATA_DIR is not modified,
    and may be read-only. Salvage every node, compare the files with `zraft-cli inspect FILE FILE...`, and `restore`
    the one that it names.

    Exit status: 0 the backup has everything that this node held; 5 it was written, but entries may be missing, or
    the node is running and can acknowledge more; 1 no backup was written.
    """
    require_unix("this command")
    to_stdout = str(file) == "-"
    if not to_stdout and data_dir.resolve() in file.resolve().parents:
        raise click.UsageError(f"{file} is inside {data_dir}, which must not change: write it to another disk")
    with buffered_stdout() if to_stdout else new_file(file) as target:
        found, result, is_running = _read_directory(data_dir)
        earlier = _earlier_data(data_dir)
        for path, contents in earlier.items():
            echo(f"{path} has the {contents}: salvage that directory too", err=True)
        if not result.state.machine.last_applied:
            instead = " and ".join(map(str, earlier)) or "another node or restore a backup"
            raise Failure(
                f"{data_dir}: nothing can be salvaged, because it has neither an intact snapshot nor the beginning of "
                f"the log: keep it, and salvage {instead}",
                ExitStatus.FAILED,
            )
        target.writelines(encode_state(result.state))
    if session.as_json:
        fields = {"file": str(file), "data_dir": str(data_dir), "running": is_running, **_salvage_fields(result)}
        print_json(fields, err=to_stdout)
    else:
        echo("\n".join(_describe_salvage(result, "stdout" if to_stdout else str(file))), err=to_stdout)
        if is_safety_stop(found.recorded_stop):
            note(AFTER_SAFETY_STOP)
        else:
            note("other nodes may have newer data: salvage each, and compare with `zraft-cli inspect FILE FILE...`")
    click.get_current_context().exit(ExitStatus.PARTIAL if result.missing or is_running else ExitStatus.DONE)


def _read_directory(directory: Path) -> tuple[Inspection, Salvaged, bool]:
    """Return what a directory holds, the state that it allows, and whether a node runs there, with a warning if so."""
    require_unix("reading a data directory")
    is_running, real = is_in_use(str(directory)), directory.resolve()
    if is_running:
        text = "its files change while they are read, which can look like damage. Stop it for a reliable result"
        echo(f"warning: a node is running in {directory}: {text}", err=True)
    elif real.name == COPY_NAME and is_in_use(str(real.parent)):
        echo(f"warning: a node is running in {real.parent}, and may remove these files: copy them first", err=True)
    with progress_bar(f"verifying {directory}") as show:
        found = inspect_directory(directory, show)
    with progress_bar("replaying the log") as show:
        return found, salvage(found, show), is_running


def _earlier_data(directory: Path) -> dict[Path, str]:
    """Return the subdirectories to which a repair or an operator moved the node's data, each with a description."""
    found = {}
    if any((directory / COPY_NAME).glob("*")):
        found[directory / COPY_NAME] = "files from before the repair"
    if set_aside := last_set_aside(directory):
        found[set_aside] = "data that was set aside"
    return found


def _salvage_fields(result: Salvaged) -> dict[str, Any]:
    machine, term, members = result.state
    return {
        "keys": machine.key_count,
        "revision": machine.revision,
        "index": machine.last_applied,
        "term": term,
        "cluster_id": f"{members.cluster_id:016x}",
        "snapshot_index": result.snapshot_index,
        "complete": not result.missing,
        "missing": result.missing,
    }


def _describe_salvage(result: Salvaged, label: str) -> list[str]:
    machine, term, _ = result.state
    index, start = machine.last_applied, result.snapshot_index
    lines = [f"{label}: nothing"]
    if index:
        keys = counted(machine.key_count, "key")
        lines = [f"{label}: {keys} at revision {machine.revision}, to entry {index} of term {term}"]
    if index > start:
        base = f"the snapshot of entry {start}" if start else "no snapshot"
        entries = counted(index - start, "log entry", "log entries")
        lines.append(f"source: {base}, and {entries}, of which the last may be unacknowledged writes")
    return lines + [f"missing: {what}" for what in result.missing or ["nothing that this node held"]]


def _members_json(members: Membership) -> dict[str, dict[str, str]]:
    return {name: {"client": at.client, "peer": at.peer} for name, at in members.members.items()}
