"""Log recovery at startup: verifies every segment, truncates a torn tail, and rejects any other corruption.

See the safety rules failed-sync-stops-the-node and cut-only-torn-tails.
"""

from __future__ import annotations

import struct
from collections.abc import Callable
from typing import NamedTuple

from zraft.errors import ImpossibleState
from zraft.storage.disk import Disk
from zraft.storage.errors import UnsupportedVersion, corrupt, is_full
from zraft.storage.log import format as layout
from zraft.storage.log.format import BATCH_BODY_BYTES, DATA_START, HardState, Kind, Record, SegmentHeader
from zraft.storage.log.index import BatchIndex, BatchLocation
from zraft.storage.log.meta import Meta
from zraft.storage.log.segment import Tail, segment_path

Progress = Callable[[int, int], None]

_RECORD_DAMAGED = "a durable record is damaged or missing"


class RecoveredLog(NamedTuple):
    """The recovered log, all of it durable. `oldest` is the first segment's number, and `tail` is left open."""

    batches: BatchIndex
    hard_state: HardState | None
    oldest: int
    tail: Tail


def read_header(disk: Disk, path: str) -> SegmentHeader:
    """Return the header of a segment. Raises `CorruptLog`, `UnsupportedVersion`, `OSError`."""
    handle = disk.open(path)
    try:
        header = layout.decode_header(disk.read(handle, 0, layout.HEADER_BYTES))
    except layout.UnknownVersion as error:
        raise UnsupportedVersion(
            f"{path}: format version {error.version}, but this zraft supports only {layout.VERSION}: "
            "start the version that wrote it"
        ) from error
    except UnicodeDecodeError:
        header = None
    finally:
        disk.close(handle)
    if header is None:
        raise corrupt(path, 0, "the segment's header is damaged")
    return header


class Recovery:
    """Reads all segments, truncates a torn tail, and makes the rest durable.

    `numbers` is the sorted, non-empty list of segment numbers. A compacted log starts at the first remaining batch,
    whose first entry becomes the base. If a later batch overwrote that entry, the log starts at that batch instead.
    """

    def __init__(self, disk: Disk, directory: str, meta: Meta, numbers: list[int]) -> None:
        self._disk = disk
        self._directory = directory
        self._meta = meta
        self._numbers = numbers
        self._index = BatchIndex()
        self._hard_state: HardState | None = None
        self._crc = layout.first_seed(meta.store_id)
        self._previous_end = 0
        self._durable_claim = DATA_START
        self._base_is_known = True

    def run(self, on_progress: Progress | None) -> RecoveredLog:
        """Recover the log, reporting the number of segments read to `on_progress(done, total)`.

        Raises `CorruptLog`, `UnsupportedVersion` or `OSError`.
        """
        numbers = range(self._numbers[0], self._numbers[-1] + 1)
        paths = [segment_path(self._directory, number) for number in numbers]
        for number, path in zip(numbers, paths, strict=True):
            if number not in self._numbers:
                raise corrupt(path, 0, "the segment's file is missing")
        headers = [read_header(self._disk, path) for path in paths]
        if numbers[0] > 1:
            # The oldest remaining header carries the state of the compacted segments.
            self._crc = headers[0].seed
            self._previous_end = headers[0].previous_end
            self._hard_state = headers[0].hard_state
            self._base_is_known = False
        for position, path in enumerate(paths[:-1]):
            if on_progress is not None:
                on_progress(position, len(paths))
            self._check_header(path, numbers[position], headers[position])
            self._read_sealed(path, numbers[position], headers[position + 1].previous_end)
        if on_progress is not None:
            on_progress(len(paths) - 1, len(paths))
        self._check_header(paths[-1], numbers[-1], headers[-1])
        tail = self._read_last(paths[-1], numbers[-1], headers[-1].file_bytes)
        if on_progress is not None:
            on_progress(len(paths), len(paths))
        return RecoveredLog(self._index, self._hard_state, numbers[0], tail)

    def _check_header(self, path: str, number: int, header: SegmentHeader) -> None:
        """Check that the segment belongs to this store and continues exactly where the previous one ended."""
        meta = self._meta
        if header.store_id != meta.store_id or header.cluster_id not in (0, meta.cluster_id):
            raise corrupt(path, 0, "the segment belongs to another store")
        if header._replace(file_bytes=0) != SegmentHeader(
            number, meta.store_id, header.cluster_id, self._previous_end, self._crc, self._hard_state
        ):
            raise corrupt(path, 0, "the segment does not continue the one before it")

    def _read_sealed(self, path: str, number: int, end: int) -> None:
        """Read a segment that has a successor. It is durable up to `end`, and what follows was never acknowledged."""
        handle = self._disk.open(path)
        try:
            data = self._disk.read(handle, 0, end)
        finally:
            self._disk.close(handle)
        found = self._scan(path, number, data)
        if found != end:
            raise corrupt(path, found, _RECORD_DAMAGED)
        self._previous_end = end

    def _read_last(self, path: str, number: int, min_bytes: int) -> Tail:
        handle = self._disk.open(path)
        try:
            capacity = self._disk.size(handle)
            if capacity < max(DATA_START, min_bytes):
                raise corrupt(path, capacity, "the segment's file was truncated")
            data = self._disk.read(handle, 0, capacity)
            tail = Tail(self._directory, self._meta.store_id, number, handle, capacity, self._crc)
            tail.end = self._scan(path, number, data)
            tail.crc = self._crc
            self._repair_tail(tail, data)
            return tail
        except BaseException:
            self._disk.close(handle)
            raise

    def _repair_tail(self, tail: Tail, data: bytes) -> None:
        """Distinguish a torn tail from corruption, then make the valid records durable.

        Unless the end marker is present, bytes that no record header declares durable are rewritten before the sync.
        They may exist only in the page cache, and after a failed fsync in an earlier process the kernel may consider
        them clean and skip them.
        """
        if self._index.base == (0, 0) and not self._base_is_known:
            raise corrupt(tail.path, tail.end, "older segments are missing, and the remaining ones contain no entries")
        leftover_end = layout.content_end(data, tail.end)
        claim = layout.durable_claim(data, tail.end, leftover_end, tail.identity)
        if claim > tail.end:
            raise corrupt(tail.path, tail.end, _RECORD_DAMAGED)
        mark = layout.encode_mark(tail.end, tail.identity)
        is_marked = data[tail.end : leftover_end] == mark.rstrip(b"\0")
        durable = max(claim, self._durable_claim)
        unsynced = b"" if is_marked else data[durable : tail.end] + bytes(leftover_end - tail.end)
        if unsynced:
            self._disk.write(tail.handle, durable, [unsynced])
        self._disk.sync(tail.handle)
        try:
            self._disk.write(tail.handle, tail.end, [mark])
        except OSError as error:  # the marker is optional, so a full disk must not prevent startup
            if not is_full(error):
                raise
        self._disk.sync_directory(self._directory)

    def _scan(self, path: str, number: int, data: bytes) -> int:
        """Replay the records in `data` while the CRC chain holds, and return the offset at which it ends."""
        identity = layout.identity_of(self._meta.store_id, number)
        offset = DATA_START
        self._durable_claim = DATA_START
        while (record := layout.record_at(data, offset, identity, self._crc)) is not None:
            if record.durable > offset:
                raise corrupt(path, offset, "a record claims to have been durable before it was written")
            self._replay_record(path, number, offset, data, record)
            self._durable_claim = record.durable
            self._crc = record.crc
            offset = record.end
        return offset

    def _replay_record(self, path: str, number: int, offset: int, data: bytes, record: Record) -> None:
        try:
            if record.kind == Kind.BATCH:
                self._replay_batch(number, offset, data, record)
            elif record.kind == Kind.HARD_STATE:
                self._hard_state = layout.hard_state_of(data, record)
            elif record.kind == Kind.RESET:
                self._index.reset(*layout.reset_of(data, record), number)
                self._base_is_known = True
            else:
                raise layout.UnknownVersion(record.kind)
        except (struct.error, ValueError, OverflowError) as error:
            raise corrupt(path, offset, "a record has a valid checksum, but invalid fields") from error
        except ImpossibleState as error:
            raise corrupt(path, offset, str(error)) from error
        except layout.UnknownVersion as error:
            raise UnsupportedVersion(
                f"{path}: a record of unknown kind {record.kind} or flags at byte {offset}: "
                "start the version that wrote it"
            ) from error

    def _replay_batch(self, number: int, offset: int, data: bytes, record: Record) -> None:
        first_index, term, count, marked = layout.batch_fields(data, record)
        place = BatchLocation(
            first_index, count, term, number, offset, record.length - BATCH_BODY_BYTES, self._crc, marked
        )
        if not self._base_is_known and (not len(self._index) or first_index <= self._index.base[0]):
            self._index.begin_with(place)
        else:
            self._index.add(place)
