"""Reads and verifies batches, so that a corrupt entry never reaches a peer or the state machine."""

from __future__ import annotations

from zraft.storage.checksums import read_readable
from zraft.storage.disk import Disk
from zraft.storage.errors import MISSING, RECORD_DAMAGED, corrupt
from zraft.storage.log import format as layout
from zraft.storage.log.format import Batch
from zraft.storage.log.index import BatchLocation
from zraft.storage.log.segment import Tail, segment_path


class Reader:
    """Reads batches from any segment, caching the handle of the most recently read sealed segment."""

    def __init__(self, disk: Disk, directory: str, store_id: int) -> None:
        self._disk = disk
        self._directory = directory
        self._store_id = store_id
        self._number = 0
        self._handle = 0

    def read(self, place: BatchLocation, tail: Tail | None = None) -> Batch:
        """Read the batch at `place`. Raises `CorruptLog` if it fails verification."""
        try:
            handle = tail.handle if tail and place.segment == tail.number else self._handle_of(place.segment)
        except FileNotFoundError:
            raise corrupt(segment_path(self._directory, place.segment), 0, MISSING) from None
        data = read_readable(self._disk, handle, place.offset, layout.batch_record_bytes(place.payload_bytes))
        record = layout.record_at(data, 0, layout.identity_of(self._store_id, place.segment), place.seed)
        if record is None:
            path = segment_path(self._directory, place.segment)
            raise corrupt(path, place.offset, RECORD_DAMAGED)
        payload = data[record.body + layout.BATCH_BODY_BYTES : record.body + record.length]
        return Batch(place.first_index, place.count, place.term, payload, place.marked)

    def evict(self, number: int) -> None:
        """Close the cached handle of a segment that is about to be removed."""
        if number == self._number:
            self.close()

    def close(self) -> None:
        if self._number:
            self._number = 0
            self._disk.close(self._handle)

    def _handle_of(self, number: int) -> int:
        if number != self._number:
            self.close()
            self._handle = self._disk.open(segment_path(self._directory, number))
            self._number = number
        return self._handle
