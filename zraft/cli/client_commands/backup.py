"""zraft-cli compact and backup: snapshots on request, and copies of a cluster's state in a file."""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from pathlib import Path
from typing import IO, TYPE_CHECKING, Any

import click

from zraft.cli.client_commands.health import present_members
from zraft.cli.shared import output
from zraft.cli.shared.files import Show, new_file, progress_bar, whole_stdout
from zraft.cli.shared.program import FILE, ExitStatus, Failure
from zraft.cli.shared.session import Session, SessionCommand
from zraft.errors import InvalidRequest, OutcomeUnknown, StorageError, Unavailable

if TYPE_CHECKING:
    from zraft.client.requests import SavedSnapshot
    from zraft.client.sync import Client

SNAPSHOT_SECONDS = 600.0
"""How long a node may take to write a snapshot."""
TRIES = 5
"""How often a backup is tried again if the snapshot that it reads is replaced."""


def answering(status: Sequence[Mapping[str, Any]]) -> list[Mapping[str, Any]]:
    """Return the members that answered, the best one for a backup first. Ends the program if there is none.

    Nodes that have loaded their state come first, then followers, which have less to do than the leader, then those
    that have applied most.
    """

    def rank(node: Mapping[str, Any]) -> tuple[bool, bool, int]:
        loading = bool(node.get("loading")) or node.get("last_applied") is None
        return loading, node.get("role") == "leader", -int(node.get("last_applied") or 0)

    return sorted(present_members(status), key=rank)


# --- compact


@click.command("compact", cls=SessionCommand, short_help="Have nodes shorten their logs now.")
@click.argument("nodes", nargs=-1, metavar="[NODE]...")
@click.pass_obj
def compact_command(session: Session, nodes: tuple[str, ...]) -> None:
    """Have each NODE (all that answer, if none is named) take a snapshot now, and let go of the log behind it.

    A node does so by itself, as its configuration's `snapshot` says. The log goes back to the snapshot before the last
    one, in case the last one is found damaged.
    """
    saved: dict[str, SavedSnapshot] = {}
    failures: list[Failure] = []
    with session.connect() as client:
        endpoints = {report["node"]: report["endpoint"] for report in answering(session.status_of(client))}
        for name in nodes:
            if name not in endpoints:
                names = ", ".join(sorted(endpoints))
                raise Failure(f"{name} does not answer; nodes that do: {names}", ExitStatus.NO_ANSWER)
        for name in dict.fromkeys(nodes or sorted(endpoints)):
            try:
                saved[name] = client.compact(endpoints[name], timeout=max(session.timeout, SNAPSHOT_SECONDS))
            except InvalidRequest as error:
                failures.append(Failure(f"{name}: {error}", ExitStatus.NO))
            except (OutcomeUnknown, Unavailable) as error:
                failures.append(Failure(f"{name}: {error}", ExitStatus.NO_ANSWER))
    if saved or session.as_json:
        data = [{"node": name, "index": index, "bytes": size} for name, (index, size) in saved.items()]
        rows = [(name, str(index), str(size)) for name, (index, size) in saved.items()]
        session.print_table(data, ("NODE", "SNAPSHOT", "BYTES"), rows)
    for failure in failures[:-1]:
        failure.show()
    if failures:
        raise failures[-1]


# --- backup


@click.command("backup", cls=SessionCommand, short_help="Copy all keys to a new file.")
@click.argument("file", type=FILE)
@click.option("--stale", is_flag=True, help="Take what one node has, without asking a majority: when that is lost.")
@click.pass_obj
def backup_command(session: Session, file: Path, stale: bool) -> None:
    """Write all keys, as they are at one moment, to the new file FILE; - writes to stdout.

    The backup holds every write that was acknowledged before the command began. It is a snapshot of one node, which
    goes on working meanwhile. `restore` makes a new cluster of it.
    """
    to_stdout = str(file) == "-"
    with whole_stdout() if to_stdout else new_file(file) as target, session.connect() as client:
        revision = 0 if stale else client.revision()
        report = answering(session.status_of(client))[0]
        with progress_bar(f"{report['node']} -> {file.name}") as show:
            index, size = _copy(client, report, revision, target, show)
    if session.as_json:
        output.print_json({"file": str(file), "node": report["node"], "index": index, "bytes": size}, err=to_stdout)
    else:
        name = "stdout" if to_stdout else file
        click.echo(f"{name}: {size} bytes, the state of {report['node']} after log entry {index}", err=to_stdout)


def _copy(client: Client, report: Mapping[str, Any], revision: int, target: IO[bytes], show: Show) -> tuple[int, int]:
    """Have the node take a snapshot, and copy it. Return its index and size."""
    node, endpoint = report["node"], report["endpoint"]
    for _ in range(TRIES):
        try:
            saved = client.compact(endpoint, revision, timeout=SNAPSHOT_SECONDS)
        except InvalidRequest as error:
            raise Failure(f"{node}: {error}", ExitStatus.NO) from error
        except OutcomeUnknown:
            continue  # an actor of the node was restarted
        target.seek(0)
        target.truncate()
        try:
            _copy_snapshot(client, endpoint, saved, target, show)
        except (InvalidRequest, OutcomeUnknown):
            continue  # the snapshot was replaced by a newer one
        except StorageError as error:
            raise Failure(f"what {node} sent is no whole snapshot: {error}", ExitStatus.NO) from error
        return saved
    raise Unavailable(f"{node} took a new snapshot each time before the last one was copied: try again later")


def _copy_snapshot(client: Client, endpoint: str, saved: SavedSnapshot, target: IO[bytes], show: Show) -> None:
    """Copy a snapshot, and check it at the same time. Raises StorageError."""
    from zraft.storage import CorruptSnapshot, SnapshotParser

    parser, offset = SnapshotParser(), 0
    while offset < saved.size:
        data, _ = client.read_snapshot(endpoint, saved.index, offset)
        if not data:
            break
        parser.feed(data)
        target.write(data)
        offset += len(data)
        show(offset, saved.size)
    if not parser.complete:
        raise CorruptSnapshot(f"it stops after {offset} bytes, before its end")
