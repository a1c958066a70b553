"""Makes a new cluster from one remaining node, when a majority of the members is lost for good."""

from __future__ import annotations

import logging
import os
import time
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from itertools import takewhile
from pathlib import Path
from random import Random, SystemRandom
from typing import NamedTuple

from zraft.errors import StorageError
from zraft.messages import EntryKind
from zraft.offline.data_directory import (
    MARK_NAME,
    PIECE_BYTES,
    Restored,
    State,
    detach,
    new_store_id,
    read_state,
    write_store,
)
from zraft.raft import Address, Membership
from zraft.raft.founding import choose_epoch
from zraft.statemachine.machine import StateMachine
from zraft.statemachine.snapshot_decoder import SnapshotError
from zraft.storage import CorruptSnapshot, RealDisk, SnapshotHeader, SnapshotStore, WriteAheadLog
from zraft.storage.log.opening import take_lock
from zraft.wire import WireError
from zraft.wire.peers import unpack_entries

READ_LOG_BYTES = 4 * 1024 * 1024

log = logging.getLogger(__name__)


class Survivor(NamedTuple):
    """A node that does not run.

    `state`: after all entries of its log, committed or not. `term`: the latest that the node knows. `damaged`: one line
    for each of its snapshots that cannot be used.
    """

    data_dir: Path
    node: str
    state: State
    term: int
    damaged: list[str]


@contextmanager
def stopped_node(data_dir: Path, node: str) -> Iterator[Survivor]:
    """Yield the node to which this data directory belongs. The node cannot be started within the context.

    Raises StorageError if the directory is in use, damaged, or that of another node.
    """
    try:
        os.stat(data_dir / "meta")
    except (FileNotFoundError, NotADirectoryError):
        raise StorageError(f"{data_dir}: there is no node's data here") from None
    except OSError as error:
        raise StorageError(f"{data_dir}: cannot look into this directory: {error.strerror}") from error
    disk = RealDisk()
    write_ahead_log = WriteAheadLog.open(disk, str(data_dir), node, new_store_id=new_store_id(SystemRandom()))
    try:
        snapshots = SnapshotStore.open(disk, str(data_dir))
        try:
            state = newest_state(data_dir, snapshots, write_ahead_log)
        finally:
            snapshots.close()
        term = write_ahead_log.hard_state.term if write_ahead_log.hard_state is not None else 0
        yield Survivor(data_dir, node, state, max(term, state.term), snapshots.damaged)
    finally:
        write_ahead_log.close()


def force_new_cluster(survivor: Survivor, address: Address) -> tuple[Restored, Path]:
    """Make the node the only member of a new cluster, which begins with its state. Its old data is kept beside.

    Returns what was made, and where the old data is. After a crash the old data is in its place, or `settle` completes
    the operation at the next start. Raises StorageError.
    """
    data_dir = survivor.data_dir.resolve()
    if data_dir.is_mount():
        raise StorageError(
            f"{data_dir}: is where a disk is mounted, so it cannot be renamed and kept: move its files to a directory "
            "inside it and name that one as `data_dir`"
        )
    fresh = _fresh(data_dir)
    _remove_leftover(fresh)
    machine, term = survivor.state.machine, survivor.term + 1
    revision = machine.revision
    state = forced_state(survivor.state, survivor.node, address, time.time_ns() // 1000, SystemRandom())
    write_store(fresh, survivor.node, state, term)
    made = Restored(machine.last_applied, term, revision, machine.key_count, state.members.cluster_id)
    old = next(path for path in _names_beside(data_dir) if not path.exists())
    disk = RealDisk()
    try:
        disk.rename(str(data_dir), str(old))
        disk.sync_directory(str(data_dir.parent))
        disk.rename(str(fresh), str(data_dir))
        disk.sync_directory(str(data_dir.parent))
    except OSError as error:
        with suppress(OSError):
            disk.rename(str(old), str(data_dir))  # undoes the first rename; an existing directory is not replaced
        if data_dir.exists():
            _remove_leftover(fresh)
        raise StorageError(f"{data_dir}: cannot put {fresh} in its place: {error.strerror}") from error
    return made, old


def forced_state(old: State, node: str, address: Address, unix_us: int, rng: Random) -> State:
    """Return the state of a new history whose only member is `node`, which needs nobody's agreement on id and epoch.
    Takes over the old state machine."""
    machine, cluster_id = old.machine, rng.getrandbits(62) + 1
    detach(machine)
    epoch = choose_epoch(unix_us, machine.highest_number, cluster_id, log.warning)
    machine.start_epoch(epoch)
    stores = {node: new_store_id(rng)}
    return old._replace(
        members=Membership(cluster_id, {node: address}, stores=stores, level=machine.level, epoch=epoch)
    )


def settle(data_dir: Path) -> None:
    """Complete or undo an interrupted `force_new_cluster` before a node starts.

    If the crash came between the two renames, the node would find no data, so the second rename is done now. If it came
    earlier, the new directory is removed. Raises StorageError if a `restore` did not finish.
    """
    data_dir = data_dir.resolve()
    if os.path.exists(data_dir / MARK_NAME):  # unlike Path.exists, this raises nothing if access is denied
        raise StorageError(
            f"{data_dir}: a restore into this directory did not finish: run the same `zraft-cli restore` again"
        )
    fresh, disk = _fresh(data_dir), RealDisk()
    try:
        if not os.path.exists(fresh):
            return
        if data_dir.exists():
            disk.close(take_lock(disk, str(data_dir)))  # raises if another process is working there
            _remove_leftover(fresh)
            log.warning("removed %s, which an interrupted --force-new-cluster left: it changed nothing", fresh)
        elif not (fresh / MARK_NAME).exists():
            disk.rename(str(fresh), str(data_dir))
            disk.sync_directory(str(data_dir.parent))
            log.warning("completed an interrupted --force-new-cluster: the old data is in %s", _newest_old(data_dir))
    except OSError as error:
        raise StorageError(
            f"{data_dir}: cannot complete the --force-new-cluster that made {fresh}: {error.strerror}"
        ) from error


# --- names


def _fresh(data_dir: Path) -> Path:
    """Return the path at which `force_new_cluster` makes the new data."""
    return data_dir.with_name(f"{data_dir.name}.new-cluster")


def _names_beside(data_dir: Path) -> Iterator[Path]:
    number = 1
    while True:
        yield data_dir.with_name(f"{data_dir.name}.old-{number}")
        number += 1


def _newest_old(data_dir: Path) -> Path:
    taken = list(takewhile(Path.exists, _names_beside(data_dir)))
    return taken[-1] if taken else data_dir


def _remove_leftover(fresh: Path) -> None:
    """Remove the directory that an interrupted `force_new_cluster` has left. No node has ever run on it."""
    try:
        if fresh.exists():
            for path in fresh.iterdir():
                path.unlink()
            fresh.rmdir()
    except OSError as error:
        raise StorageError(f"{fresh}: cannot remove what an earlier call left: {error.strerror}") from error


# --- reading


def newest_state(data_dir: Path, snapshots: SnapshotStore, write_ahead_log: WriteAheadLog) -> State:
    """Return the state of the newest snapshot with the log applied to it."""
    newest = snapshots.newest
    state = State(StateMachine(), 0, Membership(0, {})) if newest is None else _load(data_dir, snapshots, newest.header)
    last_applied = state.machine.last_applied
    if write_ahead_log.base[0] > last_applied:
        raise StorageError(
            f"{data_dir}: the log begins after entry {write_ahead_log.base[0]}, but the newest whole snapshot reaches "
            f"only to {last_applied}: what lies between is gone"
        )
    if _term_at(write_ahead_log, last_applied) != state.term:
        return state  # the leader sent the snapshot, and this log does not continue it
    try:
        return _replay(state, write_ahead_log)
    except (WireError, ValueError, LookupError) as error:
        raise StorageError(f"{data_dir}: an entry of the log is not what was written: {error}") from error


def _term_at(write_ahead_log: WriteAheadLog, index: int) -> int:
    """Return the term of entry `index`; 0 if the log does not have it."""
    base, term = write_ahead_log.base
    if index > write_ahead_log.last_index:
        return 0
    for first, run_term in write_ahead_log.term_runs() if index > base else ():
        if first <= index:
            term = run_term
    return term


def _replay(state: State, write_ahead_log: WriteAheadLog) -> State:
    machine, term, members = state
    while machine.last_applied < write_ahead_log.last_index:
        for batch in write_ahead_log.read(machine.last_applied + 1, READ_LOG_BYTES):
            for index, entry in enumerate(unpack_entries(batch.payload)[: batch.count], batch.first_index):
                if index <= machine.last_applied:
                    continue
                if entry.kind == EntryKind.COMMAND:
                    machine.apply(index, entry.time_ms, entry.data)
                elif entry.kind == EntryKind.CONFIG:
                    members = Membership.decode(entry.data)
                    machine.skip(index, entry.time_ms, members.level, members.epoch)
                else:
                    machine.skip(index, entry.time_ms)
                term = entry.term
    return State(machine, term, members)


def _load(data_dir: Path, snapshots: SnapshotStore, header: SnapshotHeader) -> State:
    def pieces() -> Iterator[bytes]:
        offset = 0
        while data := snapshots.read(header.index, offset, PIECE_BYTES)[0]:
            yield data
            offset += len(data)

    try:
        return read_state(pieces())
    except (CorruptSnapshot, SnapshotError) as error:
        raise StorageError(f"{data_dir}: the snapshot of entry {header.index} cannot be used: {error}") from error
