"""The data directory of a node that does not run: makes a new one from a state, and marks it until it is complete."""

from __future__ import annotations

from collections.abc import Callable, Iterable, Iterator
from contextlib import closing, contextmanager, suppress
from pathlib import Path
from random import Random
from typing import NamedTuple

from zraft.errors import StorageError
from zraft.levels import HIGHEST_LEVEL
from zraft.raft import Membership
from zraft.statemachine.machine import StateMachine
from zraft.statemachine.snapshot_decoder import Restoring
from zraft.storage import (
    CorruptSnapshot,
    HardState,
    RealDisk,
    SnapshotEncoder,
    SnapshotHeader,
    SnapshotParser,
    SnapshotStore,
    WriteAheadLog,
)
from zraft.storage.disk import Disk
from zraft.storage.log.wal import SEGMENT_BYTES

PIECE_BYTES = 1024 * 1024

INDEX_JUMP = 1_000_000_000
"""How far the log of a new cluster jumps ahead of the state with which it begins.

Scripts that compare the `index` of backups or of nodes then take the new cluster for the later one.
"""

MARK_NAME = "restore.unfinished"
"""The file that marks an incomplete directory. The process that is working on it holds its lock."""

Progress = Callable[[int, int], None]


class State(NamedTuple):
    """A state machine, the term of its last applied entry, and the members at that point."""

    machine: StateMachine
    term: int
    members: Membership


class Restored(NamedTuple):
    """What a new data directory was made of. After `restore`, `cluster_id` is the provisional id."""

    index: int  # type: ignore[assignment]  # hides tuple.index, which nobody needs here
    term: int
    revision: int
    keys: int
    cluster_id: int


def refuse_used(data_dir: Path) -> None:
    """Raise StorageError unless the directory is empty, or has only what an unfinished `restore` left."""
    try:
        used = data_dir.exists() and any(data_dir.iterdir()) and not (data_dir / MARK_NAME).exists()
    except OSError as error:
        raise StorageError(f"{data_dir}: cannot look into this directory: {error.strerror}") from error
    if used:
        raise StorageError(f"{data_dir}: not empty: name a new directory, or move this one away first")


def members_in(header: SnapshotHeader) -> Membership:
    try:
        return Membership.decode(header.config)
    except (ValueError, LookupError, TypeError, AttributeError) as error:
        raise CorruptSnapshot("its members are not what a leader writes") from error


def read_state(pieces: Iterable[bytes]) -> State:
    """Return the state in the bytes of a snapshot. Raises CorruptSnapshot and SnapshotError."""
    parser, restoring = SnapshotParser(), Restoring()
    for data in pieces:
        for chunk in parser.feed(data):
            restoring.feed(chunk)
    if parser.header is None or not parser.complete:
        raise CorruptSnapshot("it stops before its end: it was truncated")
    machine = restoring.finish()
    if machine.last_applied != parser.header.index:
        raise CorruptSnapshot(f"its state is that of entry {machine.last_applied}, not of {parser.header.index}")
    return State(machine, parser.header.term, members_in(parser.header))


def new_store_id(rng: Random) -> int:
    return rng.randrange(1, 1 << 63)


@contextmanager
def _unfinished(disk: RealDisk, data_dir: Path) -> Iterator[None]:
    """Empty the directory, and mark it as incomplete within this context. After an error it is empty again."""
    mark = data_dir / MARK_NAME
    try:
        disk.make_directory(str(data_dir))
        handle = disk.lock(str(mark))
    except BlockingIOError as error:
        raise StorageError(f"{data_dir}: another program is restoring into this directory") from error
    except OSError as error:
        raise StorageError(
            f"{data_dir}: cannot make this data directory: {error.strerror}: {error.filename or data_dir}"
        ) from error
    try:
        disk.sync_directory(str(data_dir))
        _empty(data_dir)
        yield
        disk.sync_directory(str(data_dir))
        mark.unlink()
        disk.sync_directory(str(data_dir))
    except BaseException as error:
        with suppress(OSError):
            _empty(data_dir)
            mark.unlink(missing_ok=True)
        if isinstance(error, OSError):
            raise StorageError(f"{data_dir}: cannot write this data directory: {error.strerror}") from error
        raise
    finally:
        disk.close(handle)


def _empty(data_dir: Path) -> None:
    for path in data_dir.iterdir():
        if path.name != MARK_NAME:
            path.unlink()


def detach(machine: StateMachine) -> None:
    """Detach a state from the log of its old cluster. Raises StorageError if there is no state."""
    if machine.last_applied < 1:
        raise StorageError("there is nothing to begin a cluster with: no entry was ever applied")
    machine.jump(machine.last_applied + INDEX_JUMP, HIGHEST_LEVEL)


def write_store(data_dir: Path, node: str, state: State, term: int) -> None:
    """Make a data directory that contains only this state, atomically. See `write_files`."""
    disk = RealDisk()
    with _unfinished(disk, data_dir):
        write_files(disk, str(data_dir), node, state, term, SEGMENT_BYTES)


def write_files(disk: Disk, data_dir: str, node: str, state: State, term: int, segment_bytes: int) -> None:
    """Write a snapshot of the state and an empty log. `term`: the latest term that the node will know."""
    index, members = state.machine.last_applied, state.members
    with closing(SnapshotStore.open(disk, data_dir)) as snapshots:
        _write_snapshot(snapshots, state.machine, SnapshotHeader(index, state.term, members.encode()))
    log = WriteAheadLog.open(disk, data_dir, node, new_store_id=members.stores[node], segment_bytes=segment_bytes)
    with closing(log):
        log.append([], HardState(term, None), (index, state.term))
        if not members.is_provisional:
            log.set_cluster_id(members.cluster_id)


def _write_snapshot(snapshots: SnapshotStore, machine: StateMachine, header: SnapshotHeader) -> None:
    encoder, frozen = SnapshotEncoder(header), machine.freeze()
    try:
        snapshots.begin("local", header.index)
        snapshots.write("local", encoder.begin())
        while (chunk := frozen.next_chunk()) is not None:
            snapshots.write("local", encoder.add(chunk))
        snapshots.write("local", encoder.finish())
        snapshots.finish("local")
    finally:
        frozen.release()
