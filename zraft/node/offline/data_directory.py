"""Writes a new data directory from a given state, marking it as incomplete until it is durable.

The directory may be a mount point, so it is never renamed, and files that no node wrote (`lost+found`) are left alone.
"""

from __future__ import annotations

import re
from collections.abc import Callable, Iterable, Iterator
from contextlib import ExitStack, closing, contextmanager, suppress
from itertools import chain
from pathlib import Path
from random import Random
from typing import NamedTuple

from zraft.errors import StorageError
from zraft.protocol.levels import LEVEL_3, LEVEL_4
from zraft.raft import Membership
from zraft.raft.bootstrap import INDEX_JUMP, MAX_SMALL_REVISION
from zraft.statemachine.machine import StateMachine
from zraft.statemachine.snapshot_decoder import StateDecoder
from zraft.storage.disk import Disk, RealDisk
from zraft.storage.errors import CorruptSnapshot, DirectoryInUse
from zraft.storage.files import is_node_file
from zraft.storage.log.format import HardState
from zraft.storage.log.meta import load_meta
from zraft.storage.log.opening import LOCK_NAME, take_lock
from zraft.storage.log.wal import SEGMENT_BYTES, WriteAheadLog
from zraft.storage.snapshots.format import SnapshotEncoder, SnapshotHeader, SnapshotParser
from zraft.storage.snapshots.store import SnapshotStore
from zraft.system.paths import exists

READ_BYTES = 1024 * 1024

MARK_NAME = "restore.unfinished"
"""The marker file of an incomplete directory. The process writing the directory holds a lock on it."""

OLD_DATA_PREFIX = "before-restore-"
"""Begins the name of each subdirectory with data that a restore replaced."""

SET_ASIDE_PREFIX = "set-aside-"
"""Begins the name of each subdirectory with data that an operator set aside."""

MOVING_NAME = f"{OLD_DATA_PREFIX}incomplete"
"""Receives the old data while the marker file exists, and is renamed once it has all of it."""

UNFINISHED = "a restore or set-aside did not finish: run the same `zraft-cli set-aside` or `zraft-cli restore` again"

_EXPECTED_FILE = re.compile(r"lock|lost\+found|\..+|before-.+|set-aside-.+|force-new-cluster\.used")

Progress = Callable[[int, int], None]


class State(NamedTuple):
    """A state machine, the term of its last applied entry, and the members at that point."""

    machine: StateMachine
    term: int
    members: Membership

    @property
    def has_small_revisions(self) -> bool:
        """Whether the cluster was restored with small revisions, or continues those of etcd."""
        return bool(self.members.base_revision) and self.machine.revision <= MAX_SMALL_REVISION


class Restored(NamedTuple):
    """A summary of the state in a new data directory. After `restore`, `cluster_id` is provisional."""

    index: int  # type: ignore[assignment]  # shadows the unused tuple.index
    term: int
    revision: int
    keys: int
    cluster_id: int


def require_unused(data_dir: Path, replace: bool = False) -> None:
    """Raise StorageError unless `restore` may write into the directory. With `replace`, it may have a node's data."""
    try:
        if not exists(data_dir) or exists(data_dir / MARK_NAME):
            return
        has_data = bool(node_files(data_dir))
        others = sorted(path.name for path in data_dir.iterdir() if not _EXPECTED_FILE.fullmatch(path.name))
    except OSError as error:
        raise StorageError(f"{data_dir}: cannot read this directory: {error.strerror}") from error
    if has_data and not replace:
        raise StorageError(
            f"{data_dir}: not empty: to restore the whole cluster, add --replace, which keeps the old files; to repair "
            "one member, use `zraft-cli members replace` instead"
        )
    if others and not has_data:
        raise StorageError(f"{data_dir}: not empty, and not a data directory (it has {others[0]!r}): check the path")


def node_files(data_dir: Path) -> list[Path]:
    """Return the files and subdirectories that make up a node's data."""
    return [path for path in data_dir.iterdir() if is_node_file(path.name) and path.name != MARK_NAME]


def members_in(header: SnapshotHeader) -> Membership:
    try:
        members = Membership.decode(header.config)
    except (ValueError, LookupError, TypeError, AttributeError, RecursionError) as error:
        raise CorruptSnapshot("its membership is malformed") from error
    addresses = [*members.voters.values(), *members.learners.values(), *members.outgoing.values()]
    texts = [*members.target, *members.stores, *members.quotas, *(text for at in addresses for text in at)]
    texts += [text for pair in members.former for text in pair]
    numbers = [members.cluster_id, members.level, members.epoch, members.provisional_id, members.base_revision]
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


def detach(machine: StateMachine, small_revisions: bool = False) -> None:
    """Detach a state from the log of its old cluster. Raises StorageError if there is no state.

    An epoch needs feature level 3, and small revisions need level 4. A higher level would end rollback needlessly.
    """
    if machine.last_applied < 1:
        raise StorageError("there is no state to start a cluster from: no entry was ever applied")
    if small_revisions and machine.revision > MAX_SMALL_REVISION:
        raise StorageError(
            f"the data is at revision {machine.revision}, and revisions cannot go back: omit --small-revisions, or "
            "renumber the keys in a new, empty cluster with `zraft-cli export --backup FILE | zraft-cli import`"
        )
    machine.jump(machine.last_applied + INDEX_JUMP, LEVEL_4 if small_revisions else LEVEL_3)


def write_store(data_dir: Path, node: str, state: State, term: int, replace: bool = False) -> None:
    """Atomically create a data directory that contains only `state`, with `term` as the current term.

    With `replace`, existing data first moves into a subdirectory. From then on no node starts on the directory until a
    call succeeds. Raises StorageError on failure.
    """
    disk, mark = RealDisk(), data_dir / MARK_NAME
    with _marked(disk, data_dir, replace):
        try:
            move_old_data(disk, data_dir, OLD_DATA_PREFIX)
            _write_or_remove(disk, data_dir, node, state, term)
            mark.unlink()
            disk.sync_directory(str(data_dir))
        except OSError as error:
            raise StorageError(f"{data_dir}: cannot write this data directory: {error.strerror}") from error


@contextmanager
def _marked(disk: RealDisk, data_dir: Path, replace: bool) -> Iterator[None]:
    """Create and lock the marker file. If there is data to replace, first record that it must be moved."""
    with ExitStack() as locks:
        try:
            disk.make_directory(str(data_dir))
            with ExitStack() as node_lock:
                if node_files(data_dir) and not exists(data_dir / MARK_NAME):
                    require_unused(data_dir, replace)  # a node may have started while the backup was being read
                    node_lock.callback(disk.close, _lock_out_the_node(disk, data_dir))
                    disk.make_directory(str(data_dir / MOVING_NAME))
                locks.callback(disk.close, lock_marker(disk, data_dir))
        except OSError as error:
            raise StorageError(
                f"{data_dir}: cannot create this data directory: {error.strerror}: {error.filename or data_dir}"
            ) from error
        try:
            yield
        except BaseException:
            with suppress(OSError):
                # Where data was replaced the marker stays, or the node would start as if it had never had any.
                if not node_files(data_dir) and not _has_old_data(data_dir):
                    (data_dir / MARK_NAME).unlink()
            raise


def _has_old_data(data_dir: Path) -> bool:
    return any(path.name.startswith((OLD_DATA_PREFIX, SET_ASIDE_PREFIX)) for path in data_dir.iterdir())


def lock_marker(disk: RealDisk, data_dir: Path) -> int:
    """Create and lock the marker file, and return its handle. Raises StorageError if it is locked, or `OSError`."""
    try:
        return disk.lock(str(data_dir / MARK_NAME))
    except BlockingIOError as error:
        raise StorageError(f"{data_dir}: another process is restoring into this directory") from error


def _lock_out_the_node(disk: RealDisk, data_dir: Path) -> int:
    try:
        return take_lock(disk, str(data_dir))
    except DirectoryInUse as error:
        raise DirectoryInUse(f"{data_dir}: in use by a running node: stop all nodes before a restore") from error


def move_old_data(disk: RealDisk, data_dir: Path, prefix: str) -> None:
    """Move the old data, or the part that an interrupted call did not move, into the next subdirectory `prefix`N."""
    disk.sync_directory(str(data_dir))  # the marker must be durable before anything else changes
    moving = data_dir / MOVING_NAME
    if not exists(moving):
        return
    for path in node_files(data_dir):
        disk.rename(str(path), str(moving / path.name))
    disk.sync_directory(str(moving))
    disk.sync_directory(str(data_dir))
    disk.rename(str(moving), str(data_dir / f"{prefix}{max(_numbers(data_dir, prefix), default=0) + 1}"))
    disk.sync_directory(str(data_dir))


def replaced_data(data_dir: Path) -> Path | None:
    """Return the subdirectory with the data that a restore replaced last, or None.

    A repeated restore replaces only the result of the previous one. That is skipped, because an operator who returns
    to the old data, or decides what to keep, needs the data of the last cluster that ran.
    """
    newest_first = _newest_first(data_dir, OLD_DATA_PREFIX)
    return next(chain(filter(_was_in_a_cluster, newest_first), newest_first), None)


def last_set_aside(data_dir: Path) -> Path | None:
    """Return the subdirectory with the data that an operator set aside last, or None."""
    return next(iter(_newest_first(data_dir, SET_ASIDE_PREFIX)), None)


def _was_in_a_cluster(directory: Path) -> bool:
    try:
        meta = load_meta(RealDisk(), str(directory))
    except (OSError, StorageError):
        return True  # damaged data may still be the only copy
    return meta is None or meta.cluster_id != 0


def _newest_first(data_dir: Path, prefix: str) -> list[Path]:
    return [data_dir / f"{prefix}{number}" for number in sorted(_numbers(data_dir, prefix), reverse=True)]


def _numbers(data_dir: Path, prefix: str) -> list[int]:
    suffixes = [path.name.removeprefix(prefix) for path in data_dir.glob(f"{prefix}*")]
    return [int(suffix) for suffix in suffixes if suffix.isdecimal()]


def _write_or_remove(disk: RealDisk, data_dir: Path, node: str, state: State, term: int) -> None:
    """Replace the files of an interrupted restore. On failure remove the new ones, which may have filled the disk."""
    try:
        _remove_node_files(data_dir)
        write_files(disk, str(data_dir), node, state, term, SEGMENT_BYTES)
        disk.sync_directory(str(data_dir))
    except BaseException:
        with suppress(OSError):
            _remove_node_files(data_dir)
            (data_dir / LOCK_NAME).unlink()
        raise


def _remove_node_files(data_dir: Path) -> None:
    for path in node_files(data_dir):
        path.unlink()


def write_files(disk: Disk, data_dir: str, node: str, state: State, term: int, segment_bytes: int) -> None:
    """Write a snapshot of `state` and an empty log, with `term` as the node's current term."""
    index, members = state.machine.last_applied, state.members
    with closing(SnapshotStore.open(disk, data_dir)) as snapshots:
        snapshots.begin("local", index)
        for data in encode_state(state):
            snapshots.write("local", data)
        snapshots.finish("local")
    log = WriteAheadLog.open(disk, data_dir, node, new_store_id=members.stores[node], segment_bytes=segment_bytes)
    with closing(log):
        log.append([], HardState(term, None), (index, state.term))
        if not members.is_provisional:
            log.set_cluster_id(members.cluster_id)


def encode_state(state: State) -> Iterator[bytes]:
    """Yield the bytes of the snapshot file, or backup, that holds `state`."""
    machine, term, members = state
    encoder = SnapshotEncoder(SnapshotHeader(machine.last_applied, term, members.encode()))
    state_encoder = machine.freeze()
    try:
        yield encoder.begin()
        while (chunk := state_encoder.next_chunk()) is not None:
            yield encoder.add(chunk)
        yield encoder.finish()
    finally:
        state_encoder.release()
