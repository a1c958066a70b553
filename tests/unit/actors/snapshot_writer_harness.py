"""A harness for the snapshot writer on an in-memory disk."""

import errno

from tests.unit.fake_bus import FakeContext, run_batch
from tests.unit.memory_disk import MemoryDisk
from zraft.actors.snapshot_writer import SnapshotWriter
from zraft.messages import (
    Recover,
    WriteSnapshot,
)
from zraft.storage.kill_points import KillPointDisk
from zraft.storage.snapshots.format import SnapshotEncoder, SnapshotHeader
from zraft.storage.snapshots.store import SnapshotStore

CHUNK_BYTES = 100
FULL = OSError(errno.ENOSPC, "no space")


def snapshot(index, term=3, size=500):
    encoder = SnapshotEncoder(SnapshotHeader(index, term, b"members of %d" % index))
    parts = [encoder.begin(), *(encoder.add(b"%d" % index * (size // 10)) for _ in range(size // 100))]
    return b"".join([*parts, encoder.finish()])


def chunks(index, source="n2", term=3, data=b""):
    data = data or snapshot(index, term)
    offsets = range(0, len(data), CHUNK_BYTES)
    return [
        WriteSnapshot(
            source, index, term, offset, data[offset : offset + CHUNK_BYTES], offset + CHUNK_BYTES >= len(data)
        )
        for offset in offsets
    ]


class Scene:
    """A snapshot_writer on a disk in memory. `restart` starts another incarnation on the same disk."""

    def __init__(self):
        self.disk = MemoryDisk()
        self.store = None
        self.incarnation = 0
        self.restart()

    def open(self):
        if self.store is not None:
            self.store.close()
        self.store = SnapshotStore.open(KillPointDisk(self.disk, self.context.kill_point), "/data")
        return self.store

    def restart(self):
        self.incarnation += 1
        self.context = FakeContext("snapshot_writer", self.incarnation)
        self.actor = SnapshotWriter(self.context, self.open)
        self.actor.on_start()

    def say(self, *messages, sender="consensus"):
        run_batch(self.actor, *((sender, message) for message in messages))
        return self.context.taken()

    def newest(self):
        [(_, answer)] = self.say(Recover())
        return answer.index
