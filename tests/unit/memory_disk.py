"""An in-memory disk that tracks which bytes and names are durable, with fault injection.

The model: bytes written since a file's last sync, and names changed since the directory's last sync, are pending. At a
crash each pending 512-byte sector is kept or lost independently. Pending name changes survive either as a prefix, as
with a journal, or as an arbitrary subset, because POSIX guarantees no order.
"""

import errno
import os
import random
import re
from contextlib import contextmanager
from itertools import count

from zraft.errors import StorageError
from zraft.sim.disk import apply_name, put, sectors

CRASH_MODES = ("lost", "kept", "names", "bytes", *(f"torn-{seed}" for seed in range(12)))


class Killed(BaseException):
    """The actor that owned the log was killed at a disk operation."""


class Inode:
    def __init__(self, durable=b""):
        self.path = ""  # its current name
        self.durable = durable
        self.view = bytearray(durable)
        self.pending = []

    def write(self, offset, data):
        put(self.view, offset, data)
        self.pending.append((offset, data))


class MemoryDisk:
    """A `Disk` with hooks: `before(operation, path)` may raise to fail an operation, and `after()` follows changes."""

    def __init__(self):
        self.names = {}
        self.durable_names = {}
        self.pending_names = []
        self.handles = {}
        self.locked = {}
        self.before = lambda operation, path: None
        self.after = lambda: None
        self.next_handle = 3
        self.operations = []
        self.room = 0  # returned by `free_bytes`
        self.capacity = 0  # the size that it reports

    def _begin(self, operation, path):
        self.operations.append(f"{operation} {os.path.basename(path)}")
        self.before(operation, path)

    def _open(self, inode):
        self.next_handle += 1
        self.handles[self.next_handle] = inode
        return self.next_handle

    def _rename(self, path, inode, source=""):
        apply_name(self.names, path, source, inode)
        if inode is not None:
            inode.path = path
        self.pending_names.append((path, source, inode))

    def make_directory(self, path):
        self._begin("make_directory", path)

    def list_directory(self, path):
        return [os.path.basename(name) for name in self.names if os.path.dirname(name) == path]

    def sync_directory(self, path):
        self._begin("sync_directory", path)
        self.durable_names = dict(self.names)
        self.pending_names = []
        self.after()

    def lock(self, path):
        self._begin("lock", path)
        inode = self.names.get(path)
        if inode is not None and inode in self.locked:
            raise BlockingIOError(errno.EWOULDBLOCK, "locked")
        if inode is None:
            inode = Inode()
            self._rename(path, inode)
        handle = self._open(inode)
        inode.write(0, b"4711")
        self.locked[inode] = handle
        self.after()
        return handle

    def create(self, path):
        self._begin("create", path)
        inode = Inode()
        self._rename(path, inode)
        self.after()
        return self._open(inode)

    def open(self, path):
        self._begin("open", path)
        if path not in self.names:
            raise FileNotFoundError(errno.ENOENT, "no such file", path)
        return self._open(self.names[path])

    def can_open(self):
        return True

    def close(self, handle):
        inode = self.handles.pop(handle)
        if self.locked.get(inode) == handle:
            del self.locked[inode]

    def size(self, handle):
        return len(self.handles[handle].view)

    def read(self, handle, offset, length):
        inode = self.handles[handle]
        self._begin("read", inode.path)
        return bytes(inode.view[offset : offset + length])

    def uncache(self, handle):
        pass

    def free_bytes(self, path):
        return self.room

    def volume_bytes(self, path):
        return self.capacity

    def write(self, handle, offset, parts):
        inode = self.handles[handle]
        data = b"".join(parts)
        try:
            self._begin("write", inode.path)
        except OSError as error:
            if error.errno == errno.ENOSPC:
                inode.write(offset, data[: len(data) * 2 // 3])
            raise
        inode.write(offset, data)
        self.after()

    def sync(self, handle):
        inode = self.handles[handle]
        try:
            self._begin("sync", inode.path)
        except OSError:
            inode.pending = []  # as Linux does: the pages count as clean, and the next sync succeeds
            raise
        inode.durable = _with(inode.durable, inode.pending)
        inode.pending = []
        self.after()

    def rename(self, source, target):
        self._begin("rename", target)
        self._rename(target, self.names[source], source)
        self.after()

    def unlink(self, path):
        self._begin("unlink", path)
        if path not in self.names:
            raise FileNotFoundError(errno.ENOENT, "no such file", path)
        self._rename(path, None)
        self.after()

    def image(self):
        return Image(self)

    @property
    def syncs(self):
        """The number of file syncs so far."""
        return sum(operation.startswith("sync ") for operation in self.operations)

    def fail(self, operation, error, name=""):
        """Until `heal`, raise `error` in place of each operation of this kind on a file whose name ends with `name`."""

        def before(asked, path):
            if asked == operation and path.endswith(name):
                raise error

        self.before = before

    def heal(self):
        self.before = lambda operation, path: None

    @contextmanager
    def failing(self, position, error, only=()):
        """Raise `error` instead of operation number `position` (from 0), counting only the kinds in `only` if given.

        Yields a list that receives the failed operation.
        """
        count = 0
        hit = []

        def before(operation, path):
            nonlocal count
            count += not only or operation in only
            if not hit and count == position + 1:
                hit.append(operation)
                raise error

        self.before = before
        try:
            yield hit
        finally:
            self.heal()


NOT_READS = ("make_directory", "sync_directory", "lock", "create", "open", "write", "sync", "rename", "unlink")
"""An I/O error in any of these disables a store. In a read it counts as damage."""


def each_failure(make, steps, error, least, only=()):
    """Run a script once per disk operation, each time on a new disk on which that operation raises `error`.

    Yields each (disk, script), where script is None if `make` failed. Asserts more than `least` runs.
    """
    for position in count():
        disk, script = MemoryDisk(), None
        with disk.failing(position, error, only) as hit:
            try:
                script = make(disk)
                for step in steps:
                    step(script)
            except Killed:
                pass
            except StorageError as raised:
                assert re.search(f"/data.*{os.strerror(errno.EIO)}", str(raised)) and "\n" not in str(raised)
        if not hit:
            break
        yield disk, script
    assert position > least


class Image:
    """A point-in-time image of a disk, from which the possible crash outcomes are derived."""

    def __init__(self, disk):
        self._names = dict(disk.durable_names)
        self._pending_names = list(disk.pending_names)
        inodes = {*disk.names.values(), *disk.durable_names.values()}
        inodes.update(inode for _, _, inode in disk.pending_names if inode is not None)
        self._contents = {inode: (inode.durable, list(inode.pending)) for inode in inodes}

    def after_crash(self, mode):
        """Return the disk as it would be after a crash. `mode` is one of `CRASH_MODES`."""
        rng = random.Random(mode)
        names = dict(self._names)
        changes = [] if mode in ("lost", "bytes") else self._pending_names
        if mode.startswith("torn"):
            if rng.random() < 0.5:
                changes = changes[: rng.randint(0, len(changes))]
            else:
                changes = [change for change in changes if rng.random() < 0.5]
        for change in changes:
            apply_name(names, *change)
        disk = MemoryDisk()
        settled = {inode: Inode(self._settle(inode, mode, rng)) for inode in dict.fromkeys(names.values())}
        disk.names = {path: settled[inode] for path, inode in names.items()}
        for path, inode in disk.names.items():
            inode.path = path
        disk.durable_names = dict(disk.names)
        return disk

    def _settle(self, inode, mode, rng):
        durable, pending = self._contents[inode]
        if mode in ("lost", "names"):
            return durable
        if mode in ("kept", "bytes"):
            return _with(durable, pending)
        return _with(durable, [part for write in pending for part in sectors(*write) if rng.random() < 0.5])


def _with(durable, writes):
    content = bytearray(durable)
    for offset, data in writes:
        put(content, offset, data)
    return bytes(content)
