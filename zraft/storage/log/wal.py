"""The write-ahead log: batches of entries and the hard state, durable when `append` returns.

It is not thread-safe. It handles only bytes and indexes, and contains no Raft logic.
"""

from __future__ import annotations

import os
from collections.abc import Sequence

from zraft.errors import StorageError, impossible
from zraft.levels import LEVEL_1
from zraft.storage.disk import Disk
from zraft.storage.errors import DiskFull, WrongCluster, corrupt, is_full
from zraft.storage.guard import DiskErrorGuard
from zraft.storage.log import format as layout
from zraft.storage.log import meta as meta_file
from zraft.storage.log.format import DATA_START, Batch, BatchFields, Encoder, HardState, SegmentHeader
from zraft.storage.log.index import BatchLocation
from zraft.storage.log.meta import Meta
from zraft.storage.log.opening import load_or_create, take_lock
from zraft.storage.log.reader import Reader
from zraft.storage.log.recovery import Progress, RecoveredLog, Recovery
from zraft.storage.log.segment import Tail, segment_numbers, segment_path
from zraft.storage.log.spare import Spare

SEGMENT_BYTES = 16 * 1024 * 1024
_NOTHING_APPENDED = "nothing was appended"


class WriteAheadLog:
    """A write-ahead log in one directory. Create it with `open`. After `SyncFailed`, every call raises it again.

    The attributes `hard_state` (None until first written), `store_id`, `cluster_id`, `base` and `last_index` always
    reflect durable state.
    """

    def __init__(
        self, disk: Disk, directory: str, lock: int, meta: Meta, recovered: RecoveredLog, segment_bytes: int
    ) -> None:
        self.hard_state = recovered.hard_state
        self._disk = disk
        self._directory = directory
        self._lock: int | None = lock
        self._meta = meta
        self._index = recovered.batches
        self._tail = recovered.tail
        self._oldest = recovered.oldest
        self._spare = Spare(disk, directory, segment_bytes)
        self._reader = Reader(disk, directory, meta.store_id)
        self._attempt = 0
        self._guard = DiskErrorGuard(f"{directory}: the log")
        self._appending = self._guard("appending to", directory)

    @classmethod
    def open(
        cls,
        disk: Disk,
        directory: str,
        node_id: str,
        *,
        new_store_id: int,
        segment_bytes: int = SEGMENT_BYTES,
        on_progress: Progress | None = None,
    ) -> WriteAheadLog:
        """Recover the log, or create it on first use. All recovered data is durable when this returns.

        `new_store_id` is a random number of up to 63 bits, used only for a new store. `segment_bytes` is the size of
        new segment files. `on_progress(done, total)` counts segments. Raises `DirectoryInUse`, `WrongNode`,
        `CorruptLog`, `UnsupportedVersion`, `DiskFull` or another `StorageError`.
        """
        if segment_bytes <= DATA_START or not 0 < new_store_id < 1 << 63:
            raise impossible("invalid parameters", segment_bytes=segment_bytes, new_store_id=new_store_id)
        try:
            disk.make_directory(directory)
            lock = take_lock(disk, directory)
            try:
                meta = load_or_create(disk, directory, node_id, new_store_id, segment_bytes)
                numbers = segment_numbers(disk.list_directory(directory))
                if not numbers:
                    raise corrupt(segment_path(directory, 1), 0, "the segment's file is missing")
                recovered = Recovery(disk, directory, meta, numbers).run(on_progress)
            except BaseException:
                disk.close(lock)
                raise
        except OSError as error:
            if is_full(error):
                raise DiskFull(f"{directory}: no space to open the log ({error}): free some space") from error
            raise StorageError(f"{directory}: cannot open the log: {error}: check path, owner and disk") from error
        return cls(disk, directory, lock, meta, recovered, segment_bytes)

    @property
    def store_id(self) -> int:
        return self._meta.store_id

    @property
    def cluster_id(self) -> int:
        """The cluster to which this data directory belongs; 0 until `set_cluster_id`."""
        return self._meta.cluster_id

    @property
    def size_bytes(self) -> int:
        """The total size of the segment files, estimated from the size of the active one."""
        return (self._tail.number - self._oldest + 1) * self._tail.capacity

    @property
    def last_index(self) -> int:
        """The index of the last entry, or of the base if no entry follows it."""
        return self._index.last_index

    @property
    def base(self) -> tuple[int, int]:
        """The (index, term) of the entry just before the first readable one, or (0, 0) if the log is complete.

        This is the reset point after a reset, and the oldest remaining entry after compaction. The caller must check
        that a snapshot covers it, because storage cannot distinguish a lost segment from a compacted one.
        """
        return self._index.base

    @property
    def first_index(self) -> int:
        return self._index.base[0] + 1

    def set_cluster_id(self, cluster_id: int) -> None:
        """Store the cluster id durably. Raises `WrongCluster` if a different one is already stored."""
        self._guard.check()
        if not 0 < cluster_id < 1 << 64:
            raise impossible("invalid cluster id", cluster_id=cluster_id)
        if cluster_id == self.cluster_id:
            return
        if self.cluster_id:
            raise WrongCluster(
                f"{self._directory}: belongs to cluster {self.cluster_id:x}, not {cluster_id:x}: "
                "use the data directory of this cluster, or an empty one"
            )
        meta = self._meta._replace(cluster_id=cluster_id)
        with self._guard("writing", os.path.join(self._directory, meta_file.NAME), "it was not changed"):
            meta_file.save_meta(self._disk, self._directory, meta)
        self._meta = meta

    def append(
        self,
        batches: Sequence[BatchFields],
        hard_state: HardState | None,
        reset: tuple[int, int] | None = None,
        level: int = LEVEL_1,
    ) -> None:
        """Durably append an optional hard state, an optional reset, and batches, in that order.

        A batch that starts at or before `last_index` overwrites all entries from there on. A reset (index, term) drops
        all entries and restarts the log after that index, which a durable snapshot must cover. A crash during the call
        leaves a prefix of these records. A write that exceeds the segment size gets its own, larger segment.

        Batches are tagged with the feature level `level`, so that versions that do not support it reject them.

        Raises `DiskFull`, after which the call may be retried, or `SyncFailed`.
        """
        self._guard.check()
        if not batches and hard_state is None and reset is None:
            return
        size = self._check(batches, hard_state, reset)
        with self._appending:
            if self._spare.prepared_bytes < self._tail.end - DATA_START:
                self._keep_spare_in_step()
            if self._tail.end + size > self._tail.capacity:
                self._start_segment(DATA_START + size)
            self._write(batches, hard_state, reset, level)

    def compact(self, through: int) -> bool:
        """Remove the oldest segment if all its valid entries precede entry `through`.

        Returns whether another call would remove another segment. The oldest goes first, and each removal is made
        durable, so a crash leaves a log without a gap. A durable snapshot must cover `through`. Raises `SyncFailed`.
        """
        self._guard.check()
        if not 0 <= through <= self.last_index:
            raise impossible("compaction past the log's end", through=through, last=self.last_index)
        needed = self._index.segment_of(through)
        number = self._oldest
        if number >= needed:
            return False
        path = segment_path(self._directory, number)
        with self._guard("removing", path):
            self._reader.evict(number)
            self._disk.unlink(path)
            self._disk.sync_directory(self._directory)
        self._index.drop_through(number)
        self._oldest = number + 1
        return self._oldest < needed

    def prepare_ahead(self) -> None:
        """Preallocate one slice of the next segment. Call this after sending the responses to an append.

        Otherwise `append` has to do the work, which delays its responses. Raises `SyncFailed` on a disk error.
        """
        self._guard.check()
        with self._guard("preparing", self._spare.path):
            self._spare.prepare_slice(2 * self._tail.end)

    def read(self, first_index: int, max_bytes: int) -> list[Batch]:
        """Return batches with up to `max_bytes` of payload, starting with the one that contains `first_index`.

        The first batch is returned regardless of its size. The result is empty if `first_index` exceeds `last_index`.
        Raises `ImpossibleState` for an index at or before the base, and `CorruptLog` or `SyncFailed` if reading fails.
        """
        self._guard.check()
        if first_index > self.last_index:
            return []
        position = self._index.position_of(first_index)
        batches: list[Batch] = []
        room = max_bytes
        with self._guard("reading", self._directory):
            while position < len(self._index):
                place = self._index.place(position)
                if batches and place.payload_bytes > room:
                    break
                batches.append(self._reader.read(place, self._tail))
                room -= place.payload_bytes
                position += 1
        return batches

    def marked(self) -> list[Batch]:
        """Return the marked batches after the base, in order. Raises `CorruptLog` or `SyncFailed` on failure."""
        self._guard.check()
        with self._guard("reading", self._directory):
            return [self._reader.read(place, self._tail) for place in self._index.marked()]

    def term_runs(self) -> list[tuple[int, int]]:
        """Return (first index, term) for each term among the entries after the base, in order."""
        return self._index.term_runs()

    def close(self) -> None:
        """Close the files and release the lock. This is idempotent, and needs no sync."""
        if self._lock is None:
            return
        lock, self._lock = self._lock, None
        self._guard.stop_reason = self._guard.stop_reason or "closed"
        self._spare.close()
        self._reader.close()
        self._disk.close(self._tail.handle)
        self._disk.close(lock)

    def _check(
        self, batches: Sequence[BatchFields], hard_state: HardState | None, reset: tuple[int, int] | None
    ) -> int:
        """Validate an append and return its size, including the end marker. Raises `ImpossibleState` if invalid."""
        size = layout.MARK_BYTES
        if hard_state is not None:
            size += layout.hard_state_record_bytes(hard_state)
        base, last_index = self._index.base[0], self._index.last_index
        if reset is not None:
            if reset[0] < max(1, base):
                raise impossible("reset to before the start of the log", index=reset[0], base=base, last=last_index)
            base = last_index = reset[0]
            size += layout.RESET_RECORD_BYTES
        for first_index, count, _, payload, _ in batches:
            payload_bytes = len(payload)
            if not base < first_index <= last_index + 1 or count < 1:
                raise impossible("gap in the log", first=first_index, count=count, last=last_index, base=base)
            if payload_bytes > layout.MAX_PAYLOAD_BYTES:
                raise impossible("batch too large", bytes=payload_bytes, limit=layout.MAX_PAYLOAD_BYTES)
            last_index = first_index + count - 1
            size += layout.batch_record_bytes(payload_bytes)
        return size

    def _write(
        self, batches: Sequence[BatchFields], hard_state: HardState | None, reset: tuple[int, int] | None, level: int
    ) -> None:
        """Write all records at once, sync, and write the end marker.

        The hard state comes first, so that a torn tail never has the entries without it. `O_DIRECT` would save 35 to
        50 µs per sync, but would turn the end marker into a second disk write.
        """
        tail = self._tail
        encoder = Encoder(tail.crc, tail.end, self._attempt, tail.identity)
        if hard_state is not None:
            encoder.add_hard_state(hard_state)
        if reset is not None:
            encoder.add_reset(*reset)
        places = []
        for batch in batches:
            first_index, count, term, payload, marked = batch
            places.append(
                BatchLocation(first_index, count, term, tail.number, encoder.end, len(payload), encoder.crc, marked)
            )
            encoder.add_batch(batch, level)
        # This is the hot path, and `with self._guard(...)` would cost five extra calls.
        try:
            self._disk.write(tail.handle, tail.end, encoder.parts)
        except OSError as error:
            self._attempt += 1
            raise self._guard.failure(error, "writing", tail.path, _NOTHING_APPENDED) from error
        try:
            self._disk.sync(tail.handle)
        except OSError as error:
            raise self._guard.failure(error, "syncing", tail.path) from error
        tail.end = encoder.end
        tail.crc = encoder.crc
        if hard_state is not None:
            self.hard_state = hard_state
        if reset is not None:
            self._index.reset(*reset, tail.number)
        for place in places:
            self._index.add(place)
        self._write_mark()

    def _write_mark(self) -> None:
        """Write the end marker, which records how much of the segment is durable.

        Recovery works without it, so a full disk is not an error here.
        """
        tail = self._tail
        try:
            self._disk.write(tail.handle, tail.end, [layout.encode_mark(tail.end, tail.identity)])
        except OSError as error:
            if not is_full(error):
                raise self._guard.failure(error, "writing", tail.path) from error

    def _keep_spare_in_step(self) -> None:
        """Keep preallocation level with the active segment, in case `prepare_ahead` is not being called."""
        with self._guard("preparing", self._spare.path):
            while self._spare.prepare_slice(self._tail.end - DATA_START):
                pass

    def _start_segment(self, minimum_bytes: int) -> None:
        """Roll over to the next segment, whose header records where the old one ends.

        The old segment is evicted from the page cache so that its pages can be reused. In a virtual machine, writing to
        long-unused memory is ten times slower.
        """
        old = self._tail
        path = segment_path(self._directory, old.number + 1)
        header = SegmentHeader(old.number + 1, self.store_id, self.cluster_id, old.end, old.crc, self.hard_state)
        with self._guard("preparing", path, _NOTHING_APPENDED):
            handle = self._spare.take(path, minimum_bytes, header)
        try:
            with self._guard("syncing", self._directory):
                self._disk.sync_directory(self._directory)
                capacity = self._disk.size(handle)
        except BaseException:
            self._disk.close(handle)
            raise
        self._tail = Tail(self._directory, self.store_id, header.number, handle, capacity, old.crc)
        self._disk.uncache(old.handle)
        self._disk.close(old.handle)
