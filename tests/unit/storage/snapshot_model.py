"""Snapshots for the tests, and the sequence of calls that the crash tests run."""

from typing import NamedTuple

from tests.unit.memory_disk import Image
from zraft.storage.snapshots.format import SnapshotEncoder, SnapshotHeader
from zraft.storage.snapshots.store import SnapshotInfo, SnapshotStore

DIRECTORY = "/data"


def path_of(index):
    return f"{DIRECTORY}/{index:016d}.snapshot"


def parts_of(index, size=1500):
    """Return a snapshot file as the sequence of writes that produces it. The bytes depend only on the arguments."""
    encoder = SnapshotEncoder(SnapshotHeader(index, index // 10, b"config %d" % index))
    chunks = [(b"%d." % index * size)[:size], b"%d" % index]
    return [encoder.begin(), *(encoder.add(chunk) for chunk in chunks), encoder.finish()]


def bytes_of(index):
    return b"".join(parts_of(index))


def info_of(index):
    return SnapshotInfo(SnapshotHeader(index, index // 10, b"config %d" % index), len(bytes_of(index)))


def put(store, index, kind="local"):
    store.begin(kind, index)
    for part in parts_of(index):
        store.write(kind, part)
    assert store.finish(kind) == info_of(index)


def read_all(store, index, step=700):
    data = b""
    size = None
    while len(data) != size:
        part, size = store.read(index, len(data), step)
        if not part:
            break
        data += part
    return data


def open_store(disk):
    return SnapshotStore.open(disk, DIRECTORY)


class Moment(NamedTuple):
    """A disk image between two operations, and the snapshot indexes that may be the newest after a crash there."""

    image: Image
    newest: set[int]


class Script:
    """Drives a store and tracks its expected contents. With `record`, saves a `Moment` after each disk operation."""

    def __init__(self, disk, record=False):
        self.disk = disk
        self.moments = []
        self.newest = 0
        self.allowed = {0}
        if record:
            disk.after = lambda: self.moments.append(Moment(disk.image(), set(self.allowed)))
        self.store = open_store(disk)

    def finish(self, kind, index):
        self.allowed = {self.newest, max(index, self.newest)}
        assert self.store.finish(kind) == info_of(index)
        self.newest = max(index, self.newest)
        self.allowed = {self.newest}

    def put(self, index, kind="local"):
        self.store.begin(kind, index)
        for part in parts_of(index):
            self.store.write(kind, part)
        self.finish(kind, index)

    def begin(self, index, kind):
        self.store.begin(kind, index)
        self.store.write(kind, parts_of(index)[0])

    def resume(self, index, kind):
        for part in parts_of(index)[1:]:
            self.store.write(kind, part)
        self.finish(kind, index)

    def reopen(self):
        self.store.close()
        self.store = open_store(self.disk)


STEPS = [
    lambda s: s.put(10),
    lambda s: s.put(20),
    lambda s: s.begin(30, "local"),
    lambda s: s.begin(40, "received"),
    lambda s: s.resume(30, "local"),
    lambda s: s.resume(40, "received"),
    lambda s: s.begin(44, "received"),
    Script.reopen,
    lambda s: s.put(40),
    lambda s: s.begin(50, "local"),
    lambda s: s.begin(51, "local"),
    lambda s: s.resume(51, "local"),
    lambda s: s.put(45, "received"),
    lambda s: s.put(60, "received"),
]


def run_steps(script):
    for step in STEPS:
        step(script)
    return script
