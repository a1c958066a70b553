"""Verifies a slice of a segment of an open log against the checksums that are kept in memory."""

from __future__ import annotations

from zraft.storage.checksums import BlockChecksums, read_readable
from zraft.storage.disk import Disk
from zraft.storage.errors import MISSING, RECORD_DAMAGED, TRUNCATED, corrupt
from zraft.storage.log import format as layout
from zraft.storage.log.format import CHECKPOINT_START, DATA_START, HEADER_BYTES
from zraft.storage.scrub import STEP_BYTES


def verify_slice(disk: Disk, path: str, identity: int, checksums: BlockChecksums, offset: int) -> None:
    """Verify the records at `offset`, and with the first of them the two blocks that precede them.

    The file is opened by its name, which is what the next start will do. Raises `CorruptLog` or `OSError`.
    """
    try:
        handle = disk.open(path)
    except FileNotFoundError:
        raise corrupt(path, 0, MISSING) from None
    try:
        disk.uncache(handle)
        if offset == DATA_START:
            _verify_start(path, identity, read_readable(disk, handle, 0, DATA_START), disk.size(handle))
        if checksums.read(disk, handle, offset, STEP_BYTES) is None:
            raise corrupt(path, offset, RECORD_DAMAGED)
    finally:
        disk.close(handle)


def _verify_start(path: str, identity: int, data: bytes, size: int) -> None:
    header = layout.decode_header(data[:HEADER_BYTES])
    if header is None or layout.identity_of(header.store_id, header.number) != identity:
        raise corrupt(path, 0, "the segment's header is damaged")
    if size < header.file_bytes:
        raise corrupt(path, size, TRUNCATED)
    if header.has_checkpoint and layout.decode_checkpoint(data[CHECKPOINT_START:], identity) is None:
        raise corrupt(path, CHECKPOINT_START, "the segment's checkpoint is damaged")
