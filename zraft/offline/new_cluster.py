"""Creates a new cluster from one surviving node after quorum is permanently lost."""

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
    READ_BYTES,
    Restored,
    State,
    detach,
    new_store_id,
    read_state,
    write_store,
)
from zraft.raft import Address, Membership
from zraft.raft.founding import choose_base_revision, choose_epoch
from zraft.statemachine.machine import StateMachine
from zraft.statemachine.snapshot_decoder import SnapshotError
from zraft.storage import CorruptSnapshot, RealDisk, SnapshotHeader, SnapshotStore, WriteAheadLog
from zraft.storage.log.opening import take_lock
from zraft.wire import WireError
from zraft.wire.peers import unpack_entries

READ_LOG_BYTES = 4 * 1024 * 1024

log = logging.getLogger(__name__)


class Survivor(NamedTuple):
    """The data of a stopped node.

    `state` includes every entry in its log, committed or not. `term` is its current term, and `damaged` has an error
    message for each corrupt snapshot.
    """

    data_dir: Path
    node: str
    state: State
    term: int
    damaged: list[str]


@contextmanager
def stopped_node(data_dir: Path, node: str) -> Iterator[Survivor]:
    """Load a stopped node's data, holding the directory lock so that the node cannot start during the block.

    Raises StorageError if the directory is in use, is corrupt, or belongs to another node.
    """
    try:
        os.stat(data_dir / "meta")
    except (FileNotFoundError, NotADirectoryError):
        raise StorageError(f"{data_dir}: no node data found") from None
    except OSError as error:
        raise StorageError(f"{data_dir}: cannot read this directory: {error.strerror}") from error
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
    """Make the node the only member of a new cluster that starts from its state.

    Returns a summary and the path to which the old data was moved. After a crash, either the old data is still in place
    or `settle` completes the operation at the next start. Raises StorageError on failure.
    """
    data_dir = survivor.data_dir.resolve()
    if data_dir.is_mount():
        raise StorageError(
            f"{data_dir}: is a mount point, so it cannot be renamed to keep the old data: move its files into a "
            "subdirectory and set `data_dir` to that"
        )
    staging = _staging_path(data_dir)
    _remove_leftover(staging)
    machine, term = survivor.state.machine, survivor.term + 1
    revision = machine.revision
    state = forced_state(survivor.state, survivor.node, address, time.time_ns() // 1000, SystemRandom())
    write_store(staging, survivor.node, state, term)
    summary = Restored(machine.last_applied, term, revision, machine.key_count, state.members.cluster_id)
    old = next(path for path in _old_data_paths(data_dir) if not path.exists())
    disk = RealDisk()
    try:
        disk.rename(str(data_dir), str(old))
        disk.sync_directory(str(data_dir.parent))
        disk.rename(str(staging), str(data_dir))
        disk.sync_directory(str(data_dir.parent))
    except OSError as error:
        with suppress(OSError):
            disk.rename(str(old), str(data_dir))  # undoes the first rename; an existing directory is not replaced
        if data_dir.exists():
            _remove_leftover(staging)
        raise StorageError(f"{data_dir}: cannot replace it with {staging}: {error.strerror}") from error
    return summary, old


def forced_state(
    old: State, node: str, address: Address, unix_us: int, rng: Random, small_revisions: bool = False
) -> State:
    """Return the state of a new cluster whose only member is `node`. Modifies `old.machine` in place.

    With no peers to agree with, the node chooses the cluster id and epoch itself. Small revisions stay small.
    """
    machine, cluster_id = old.machine, rng.getrandbits(62) + 1
    is_small = small_revisions or old.has_small_revisions
    detach(machine, is_small)
    epoch = choose_epoch(unix_us, machine.highest_number, cluster_id, log.warning)
    base = choose_base_revision(unix_us, machine.revision, cluster_id, log.warning) if is_small else 0
    machine.start_epoch(epoch, base)
    stores = {node: new_store_id(rng)}
    members = Membership(cluster_id, {node: address}, stores=stores, level=machine.level, epoch=epoch)
    return old._replace(members=members._replace(base_revision=base))


def settle(data_dir: Path) -> None:
    """Complete or undo an interrupted `force_new_cluster` before a node starts.

    If the crash came between the two renames, the node would find no data, so the second rename is done now. If it came
    earlier, the new directory is removed. Raises StorageError if a `restore` did not finish.
    """
    data_dir = data_dir.resolve()
    if os.path.exists(data_dir / MARK_NAME):  # unlike Path.exists, this does not raise if access is denied
        raise StorageError(
            f"{data_dir}: a restore into this directory did not finish: run the same `zraft-cli restore` again"
        )
    staging, disk = _staging_path(data_dir), RealDisk()
    try:
        if not os.path.exists(staging):
            return
        if data_dir.exists():
            disk.close(take_lock(disk, str(data_dir)))  # raises if another process is using the directory
            _remove_leftover(staging)
            log.warning("removed %s, left by an interrupted --force-new-cluster; the data is unchanged", staging)
        elif not (staging / MARK_NAME).exists():
            disk.rename(str(staging), str(data_dir))
            disk.sync_directory(str(data_dir.parent))
            log.warning("completed an interrupted --force-new-cluster: the old data is in %s", _newest_old(data_dir))
    except OSError as error:
        raise StorageError(
            f"{data_dir}: cannot complete the --force-new-cluster that created {staging}: {error.strerror}"
        ) from error


# --- names


def _staging_path(data_dir: Path) -> Path:
    """Return the path at which `force_new_cluster` stages the new data directory."""
    return data_dir.with_name(f"{data_dir.name}.new-cluster")


def _old_data_paths(data_dir: Path) -> Iterator[Path]:
    number = 1
    while True:
        yield data_dir.with_name(f"{data_dir.name}.old-{number}")
        number += 1


def _newest_old(data_dir: Path) -> Path:
    taken = list(takewhile(Path.exists, _old_data_paths(data_dir)))
    return taken[-1] if taken else data_dir


def _remove_leftover(staging: Path) -> None:
    """Remove the staging directory of an interrupted `force_new_cluster`. No node has ever run on it."""
    try:
        if staging.exists():
            for path in staging.iterdir():
                path.unlink()
            staging.rmdir()
    except OSError as error:
        raise StorageError(
            f"{staging}: cannot remove the files left by an earlier attempt: {error.strerror}"
        ) from error


# --- reading


def newest_state(data_dir: Path, snapshots: SnapshotStore, write_ahead_log: WriteAheadLog) -> State:
    """Return the state of the newest snapshot with the log applied to it."""
    newest = snapshots.newest
    state = State(StateMachine(), 0, Membership(0, {})) if newest is None else _load(data_dir, snapshots, newest.header)
    last_applied = state.machine.last_applied
    if write_ahead_log.base[0] > last_applied:
        raise StorageError(
            f"{data_dir}: the log begins after entry {write_ahead_log.base[0]}, but the newest valid snapshot ends "
            f"at {last_applied}: the entries in between are lost"
        )
    if _term_at(write_ahead_log, last_applied) != state.term:
        return state  # the leader sent the snapshot, and this log does not continue it
    try:
        return _replay(state, write_ahead_log)
    except (WireError, ValueError, LookupError) as error:
        raise StorageError(f"{data_dir}: a log entry is corrupt: {error}") from error


def _term_at(write_ahead_log: WriteAheadLog, index: int) -> int:
    """Return the term of entry `index`, or 0 if it is beyond the end of the log."""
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
                    machine.skip(index, entry.time_ms, members.level, members.epoch, members.base_revision)
                    machine.set_quota(members.quota_bytes)
                else:
                    machine.skip(index, entry.time_ms)
                term = entry.term
    return State(machine, term, members)


def _load(data_dir: Path, snapshots: SnapshotStore, header: SnapshotHeader) -> State:
    def blocks() -> Iterator[bytes]:
        offset = 0
        while data := snapshots.read(header.index, offset, READ_BYTES)[0]:
            yield data
            offset += len(data)

    try:
        return read_state(blocks())
    except (CorruptSnapshot, SnapshotError) as error:
        raise StorageError(f"{data_dir}: the snapshot of entry {header.index} cannot be used: {error}") from error
