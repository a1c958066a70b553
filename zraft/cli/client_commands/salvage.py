"""zraft-cli salvage: writes a backup from what is readable in a data directory."""

from __future__ import annotations

from pathlib import Path
from typing import TYPE_CHECKING, Any, NamedTuple

import click

from zraft.cli.shared.files import buffered_stdout, new_file, progress_bar
from zraft.cli.shared.output import echo, print_json
from zraft.cli.shared.program import FILE, ExitStatus, Failure
from zraft.cli.shared.session import CliSession, SessionCommand
from zraft.system.platforms import require_unix

if TYPE_CHECKING:
    from zraft.node.offline.inspection import Inspection
    from zraft.node.offline.salvage import Salvaged
    from zraft.raft import Membership


@click.command("salvage", cls=SessionCommand, short_help="Write a backup from a damaged data directory.")
@click.argument("data_dir", type=click.Path(path_type=Path, file_okay=False, readable=False))
@click.argument("file", type=FILE)
@click.pass_obj
def salvage_command(session: CliSession, data_dir: Path, file: Path) -> None:
    """Write the most recent backup that a stopped node's DATA_DIR allows to FILE (- for stdout).

    The backup has the newest usable snapshot and every log entry that provably continues it. DATA_DIR is not modified,
    and may be read-only. Salvage every node, compare the files with `zraft-cli inspect FILE FILE...`, and `restore`
    the one that it names.

    Exit status: 0 the backup has everything that this node held; 5 it was written, but entries may be missing; 1 no
    backup was written.
    """
    require_unix("this command")
    # Imported here, because --help and usage errors do not need the state machine.
    from zraft.node.offline.data_directory import encode_state

    to_stdout = str(file) == "-"
    if not to_stdout and data_dir.resolve() in file.resolve().parents:
        raise click.UsageError(f"{file} is inside {data_dir}, which must not change: write it to another disk")
    with buffered_stdout() if to_stdout else new_file(file) as target:
        _, result, is_running = read_directory(data_dir)
        if copy := files_before_repair(data_dir):
            echo(f"{copy} has the files from before a repair: salvage that directory too", err=True)
        if not result.state.machine.last_applied:
            raise Failure(
                f"{data_dir}: nothing can be salvaged, because it has neither an intact snapshot nor the beginning of "
                "the log: keep it, and salvage another node or restore a backup",
                ExitStatus.FAILED,
            )
        target.writelines(encode_state(result.state))
    if session.as_json:
        fields = {"file": str(file), "data_dir": str(data_dir), "running": is_running, **salvage_fields(result)}
        print_json(fields, err=to_stdout)
    else:
        echo("\n".join(describe_salvage(result, "stdout" if to_stdout else str(file))), err=to_stdout)
        echo("other nodes may hold more: salvage each, and compare with `zraft-cli inspect FILE FILE...`", err=True)
    click.get_current_context().exit(ExitStatus.PARTIAL if result.missing else ExitStatus.DONE)


class DirectoryContents(NamedTuple):
    found: Inspection
    salvaged: Salvaged
    is_running: bool


def read_directory(directory: Path) -> DirectoryContents:
    """Return what a directory holds, the state that it allows, and whether a node runs there, with a warning if so."""
    require_unix("reading a data directory")
    from zraft.node.offline.inspection import inspect_directory
    from zraft.node.offline.salvage import salvage
    from zraft.storage.marker import COPY_NAME
    from zraft.storage.read_only import is_in_use

    is_running, real = is_in_use(str(directory)), directory.resolve()
    if is_running:
        text = "its files change while they are read, which can look like damage. Stop it for a reliable result"
        echo(f"warning: a node is running in {directory}: {text}", err=True)
    elif real.name == COPY_NAME and is_in_use(str(real.parent)):
        echo(f"warning: a node is running in {real.parent}, and may remove these files: copy them first", err=True)
    with progress_bar(f"verifying {directory}") as show:
        found = inspect_directory(directory, show)
    with progress_bar("replaying the log") as show:
        return DirectoryContents(found, salvage(found, show), is_running)


def files_before_repair(directory: Path) -> Path | None:
    """Return the subdirectory with the files that a repair set aside, unless there are none."""
    from zraft.storage.marker import COPY_NAME

    return directory / COPY_NAME if any((directory / COPY_NAME).glob("*")) else None


def salvage_fields(result: Salvaged) -> dict[str, Any]:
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


def describe_salvage(result: Salvaged, label: str) -> list[str]:
    machine, term, _ = result.state
    index, start = machine.last_applied, result.snapshot_index
    lines = [f"{label}: nothing"]
    if index:
        lines = [f"{label}: {machine.key_count} keys at revision {machine.revision}, to entry {index} of term {term}"]
    if index > start:
        base = f"the snapshot of entry {start}" if start else "no snapshot"
        lines.append(f"source: {base}, and {index - start} log entries, of which the last may be unacknowledged writes")
    return lines + [f"missing: {what}" for what in result.missing or ["nothing that this node held"]]


def members_json(members: Membership) -> dict[str, dict[str, str]]:
    return {name: {"client": at.client, "peer": at.peer} for name, at in members.members.items()}
