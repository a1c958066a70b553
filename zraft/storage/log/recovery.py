"""Log recovery at startup: truncates a torn tail, and makes the rest durable.

See the safety rules failed-sync-stops-the-node and cut-only-torn-tails.
"""

from __future__ import annotations

from zraft.storage.disk import Disk
from zraft.storage.log import format as layout
from zraft.storage.log.scan import Scan
from zraft.storage.log.segment import Tail


def recover_tail(disk: Disk, directory: str, store_id: int, scan: Scan) -> Tail:
    """Open the last segment of a scanned log for appending. Raises `CorruptLog` or `OSError`.

    Bytes that nothing declares durable are rewritten before the sync. They may exist only in the page cache, and after
    a failed fsync in an earlier process the kernel may consider them clean and skip them.
    """
    if scan.loss is not None:
        raise scan.loss
    data = scan.tail.data
    tail = Tail(directory, store_id, scan.tail.number, disk.open(scan.tail.path), len(data), scan.crc)
    tail.end = scan.end
    try:
        unsynced = data[scan.durable : tail.end] + bytes(layout.content_end(data, tail.end) - tail.end)
        if unsynced:
            disk.write(tail.handle, scan.durable, [unsynced])
        disk.sync(tail.handle)
        disk.sync_directory(directory)
    except BaseException:
        disk.close(tail.handle)
        raise
    return tail
