"""Writes a new data directory from a given state, marking it as incomplete until it is durable."""

from __future__ import annotations

from collections.abc import Callable, Iterable, Iterator
from contextlib import closing, contextmanager, suppress
from pathlib import Path
from random import Random
from typing import NamedTuple

from zraft.errors import StorageError
from zraft.levels import LEVEL_3
from zraft.raft import Membership
from zraft.statemachine.machine import StateMachine
from zraft.statemachine.snapshot_decoder import StateDecoder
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

READ_BYTES = 1024 * 1024

INDEX_JUMP = 1_000_000_000
"""How far a new cluster's log index jumps ahead of the state that it starts from.

This makes the new cluster appear more recent to scripts that compare the `index` of backups or nodes.
"""

MARK_NAME = "restore.unfinished"
"""The marker file of an incomplete directory. The process writing the directory holds a lock on it."""

Progress = Callable[[int, int], None]


class State(NamedTuple):
    """A state machine, the term of its last applied entry, and the members at that point."""

    machine: StateMachine
    term: int
    members: Membership


class Restored(NamedTuple):
    """A summary of the state in a new data directory. After `restore`, `cluster_id` is provisional."""

    index: int  # type: ignore[assignment]  # shadows the unused tuple.index
    term: int
    revision: int
    keys: int
    cluster_id: int


def require_unused(data_dir: Path) -> None:
    """Raise StorageError unless the directory is missing, empty, or left over from an interrupted `restore`."""
    try:
        used = data_dir.exists() and any(data_dir.iterdir()) and not (data_dir / MARK_NAME).exists()
    except OSError as error:
        raise StorageError(f"{data_dir}: cannot read this directory: {error.strerror}") from error
    if used:
        raise StorageError(f"{data_dir}: not empty: choose a new directory, or move this one away first")


def members_in(header: SnapshotHeader) -> Membership:
    try:
        members = Membership.decode(header.config)
    except (ValueError, LookupError, TypeError, AttributeError, RecursionError) as error:
        raise CorruptSnapshot("its membership is malformed") from error
    addresses = [*members.voters.values(), *members.learners.values(), *members.outgoing.values()]
    texts = [*members.target, *members.stores, *members.quotas, *(text for at in addresses for text in at)]
    numbers = [members.cluster_id, members.level, members.epoch, members.provisional_id]
    numbers += [*members.stores.values(), *members.quotas.values()]
    if any(type(text) is not str for text in texts) or any(type(number) is not int for number in numbers):
        raise CorruptSnapshot("its membership is malformed")
    return members


def read_state(blocks: Iterable[bytes]) -> State:
    """Decode the bytes of a snapshot file. Raises CorruptSnapshot or SnapshotError if it is invalid."""
    parser, decoder = SnapshotParser(), StateDecoder()
    for data in blocks:
        for chunk in parser.feed(data):
            decoder.feed(chunk)
    if parser.header is None or not parser.complete:
        raise CorruptSnapshot("the file is truncated")
    machine = decoder.finish()
    if machine.last_applied != parser.header.index:
        raise CorruptSnapshot(
            f"its state is at index {machine.last_applied}, but its header says {parser.header.index}"
        )
    return State(machine, parser.header.term, members_in(parser.header))


def new_store_id(rng: Random) -> int:
    return rng.randrange(1, 1 << 63)


@contextmanager
def _unfinished(disk: RealDisk, data_dir: Path) -> Iterator[None]:
    """Empty the directory and mark it as incomplete during the block. If the block fails, empty it again."""
    mark = data_dir / MARK_NAME
    try:
        disk.make_directory(str(data_dir))
        handle = disk.lock(str(mark))
    except BlockingIOError as error:
        raise StorageError(f"{data_dir}: another process is restoring into this directory") from error
    except OSError as error:
        raise StorageError(
            f"{data_dir}: cannot create this data directory: {error.strerror}: {error.filename or data_dir}"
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
    """Detach a state from the log of its old cluster. Raises StorageError if there is no state.

    A new history needs an epoch, and so feature level 3. Raising the level any further would end rollback needlessly.
    """
    if machine.last_applied < 1:
        raise StorageError("there is no state to start a cluster from: no entry was ever applied")
    machine.jump(machine.last_applied + INDEX_JUMP, LEVEL_3)


def write_store(data_dir: Path, node: str, state: State, term: int) -> None:
    """Atomically create a data directory that contains only `state`, with `term` as the current term."""
    disk = RealDisk()
    with _unfinished(disk, data_dir):
        write_files(disk, str(data_dir), node, state, term, SEGMENT_BYTES)


def write_files(disk: Disk, data_dir: str, node: str, state: State, term: int, segment_bytes: int) -> None:
    """Write a snapshot of `state` and an empty log, with `term` as the node's current term."""
    index, members = state.machine.last_applied, state.members
    with closing(SnapshotStore.open(disk, data_dir)) as snapshots:
        _write_snapshot(snapshots, state.machine, SnapshotHeader(index, state.term, members.encode()))
    log = WriteAheadLog.open(disk, data_dir, node, new_store_id=members.stores[node], segment_bytes=segment_bytes)
    with closing(log):
        log.append([], HardState(term, None), (index, state.term))
        if not members.is_provisional:
            log.set_cluster_id(members.cluster_id)


def _write_snapshot(snapshots: SnapshotStore, machine: StateMachine, header: SnapshotHeader) -> None:
    encoder, state_encoder = SnapshotEncoder(header), machine.freeze()
    try:
        snapshots.begin("local", header.index)
        snapshots.write("local", encoder.begin())
        while (chunk := state_encoder.next_chunk()) is not None:
            snapshots.write("local", encoder.add(chunk))
        snapshots.write("local", encoder.finish())
        snapshots.finish("local")
    finally:
        state_encoder.release()
