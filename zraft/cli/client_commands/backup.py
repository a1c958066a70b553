"""zraft-cli snapshot and backup: take snapshots on demand, and copy one to a file."""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from pathlib import Path
from typing import IO, TYPE_CHECKING, Any

import click

from zraft.cli.client_commands.health import current_members
from zraft.cli.shared import output
from zraft.cli.shared.files import Show, buffered_stdout, new_file, progress_bar
from zraft.cli.shared.program import FILE, ExitStatus, Failure, hidden_alias
from zraft.cli.shared.session import CliSession, SessionCommand
from zraft.errors import InvalidRequest, OutcomeUnknown, PermissionDenied, StorageError, Unavailable

if TYPE_CHECKING:
    from zraft.client.requests import SavedSnapshot
    from zraft.client.sync import Client

SNAPSHOT_SECONDS = 600.0
"""How long a node may take to write a snapshot."""
MAX_ATTEMPTS = 5
"""The limit on backup attempts. A backup starts over if its snapshot is replaced during the copy."""


def _backup_sources(status: Sequence[Mapping[str, Any]]) -> list[Mapping[str, Any]]:
    """Return the members that responded, best backup source first. Raises Failure if none responded.

    Prefers nodes that have finished loading, then followers (which are less busy than the leader), then the highest
    applied index.
    """

    def rank(node: Mapping[str, Any]) -> tuple[bool, bool, int]:
        loading = bool(node.get("loading")) or node.get("last_applied") is None
        return loading, node.get("role") == "leader", -int(node.get("last_applied") or 0)

    return sorted(current_members(status), key=rank)


# --- snapshot


@click.command("snapshot", cls=SessionCommand, short_help="Take snapshots and compact the Raft log.")
@click.argument("nodes", nargs=-1, metavar="[NODE]...")
@click.pass_obj
def snapshot_command(session: CliSession, nodes: tuple[str, ...]) -> None:
    """Make each NODE take a snapshot and compact its log. The default is all members that respond.

    Nodes also do this automatically, according to `snapshot` in their configuration. The log is kept back to the
    previous snapshot, in case the latest one turns out to be corrupt.
    """
    saved: dict[str, SavedSnapshot] = {}
    failures: list[Failure] = []
    with session.connect() as client:
        endpoints = {report["node"]: report["endpoint"] for report in _backup_sources(session.status_of(client))}
        for name in nodes:
            if name not in endpoints:
                names = ", ".join(sorted(endpoints))
                raise Failure(f"{name} is not responding; available nodes: {names}", ExitStatus.UNAVAILABLE)
        for name in dict.fromkeys(nodes or sorted(endpoints)):
            try:
                saved[name] = client.snapshot(endpoints[name], timeout=max(session.timeout, SNAPSHOT_SECONDS))
            except InvalidRequest as error:
                failures.append(Failure(f"{name}: {error}", ExitStatus.FAILED))
            except (OutcomeUnknown, Unavailable) as error:
                failures.append(Failure(f"{name}: {error}", ExitStatus.UNAVAILABLE))
    if saved or session.as_json:
        data = [{"node": name, "index": index, "bytes": size} for name, (index, size) in saved.items()]
        rows = [(name, str(index), str(size)) for name, (index, size) in saved.items()]
        session.print_table(data, ("NODE", "SNAPSHOT", "BYTES"), rows)
    for failure in failures[:-1]:
        failure.show()
    if failures:
        raise failures[-1]


compact_alias = hidden_alias(snapshot_command, "compact")


# --- backup


@click.command("backup", cls=SessionCommand, short_help="Copy all keys to a new file.")
@click.argument("file", type=FILE)
@click.option("--stale", is_flag=True, help="Back up one node without a quorum. Recent writes may be missing.")
@click.pass_obj
def backup_command(session: CliSession, file: Path, stale: bool) -> None:
    """Write a consistent backup of all keys to the new file FILE, or to stdout if FILE is -.

    The backup contains every write acknowledged before the command started. It is a snapshot of one node, which keeps
    serving requests. Use `restore` to create a new cluster from it. With authentication, this requires the admin role.
    """
    to_stdout = str(file) == "-"
    with buffered_stdout() if to_stdout else new_file(file) as target, session.connect() as client:
        revision = 0 if stale else client.revision()
        report = _backup_sources(session.status_of(client))[0]
        with progress_bar(f"{report['node']} -> {file.name}") as show:
            index, size = _copy(client, report, revision, target, show)
    if session.as_json:
        output.print_json({"file": str(file), "node": report["node"], "index": index, "bytes": size}, err=to_stdout)
    else:
        name = "stdout" if to_stdout else file
        output.echo(f"{name}: {size} bytes, the state of {report['node']} after log entry {index}", err=to_stdout)


def _copy(client: Client, report: Mapping[str, Any], revision: int, target: IO[bytes], show: Show) -> tuple[int, int]:
    """Have the node take a snapshot, and copy it. Return its index and size."""
    node, endpoint = report["node"], report["endpoint"]
    for _ in range(MAX_ATTEMPTS):
        try:
            saved = client.snapshot(endpoint, revision, timeout=SNAPSHOT_SECONDS)
        except PermissionDenied as error:
            raise Failure(
                "permission denied: backup requires credentials with the admin role", ExitStatus.FAILED
            ) from error
        except InvalidRequest as error:
            reason = str(error).removeprefix("snapshot: ")  # the user ran `backup`, not `snapshot`
            raise Failure(f"{node}: {reason}", ExitStatus.FAILED) from error
        except OutcomeUnknown:
            continue  # an actor of the node was restarted
        target.seek(0)
        target.truncate()
        try:
            _copy_snapshot(client, endpoint, saved, target, show)
        except (InvalidRequest, OutcomeUnknown):
            continue  # the snapshot was replaced by a newer one
        except StorageError as error:
            raise Failure(f"{node} sent a corrupt or incomplete snapshot: {error}", ExitStatus.FAILED) from error
        return saved
    raise Unavailable(f"{node} kept replacing its snapshot during the copy: try again later")


def _copy_snapshot(client: Client, endpoint: str, saved: SavedSnapshot, target: IO[bytes], show: Show) -> None:
    """Copy a snapshot, verifying it on the fly. Raises StorageError if it is corrupt."""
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
        raise CorruptSnapshot(f"truncated after {offset} bytes")
