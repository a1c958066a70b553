"""A harness for the log writer on an in-memory disk."""

import errno

from tests.unit.fake_bus import Clock, FakeContext, encoded, run_batch
from tests.unit.memory_disk import MemoryDisk
from zraft.actors.log_writer import LogWriter
from zraft.messages import Append, CompactLog, Recover
from zraft.storage.kill_points import KillPointDisk
from zraft.storage.log.wal import WriteAheadLog


class LogWriterHarness:
    """A log_writer on a disk in memory. `restart` starts another incarnation on the same disk."""

    def __init__(self):
        self.disk = MemoryDisk()
        self.clock = Clock()
        self.log = None
        self.restart(1)

    def open(self):
        if self.log is not None:
            self.log.close()
        disk = KillPointDisk(self.disk, self.context.kill_point)
        self.log = WriteAheadLog.open(disk, "/data", "n1", new_store_id=77, segment_bytes=64 * 1024)
        return self.log

    def restart(self, incarnation):
        self.context = FakeContext("log_writer", incarnation, clock=self.clock)
        self.actor = LogWriter(self.context, self.open)
        self.actor.on_start()

    def say(self, *messages):
        run_batch(self.actor, *(("consensus", encoded(message)) for message in messages))
        return self.context.taken()

    def wake(self):
        assert self.actor.wakeup_ms is not None
        self.clock.now_ms, self.actor.wakeup_ms = self.actor.wakeup_ms, None
        self.actor.on_wakeup(self.clock.now_ms)
        self.actor.end_batch()
        return self.context.taken()

    def is_idle(self):
        """Whether the next wakeup is only for scrubbing."""
        return self.actor.wakeup_ms == self.actor.scrubber.next_ms

    def recover(self):
        [(to, answer)] = self.say(Recover())
        assert to == "consensus"
        return answer


def append(sequence, first=0, term=1, count=1, **fields):
    """Return an Append with a batch that starts at index `first`, or without entries if `first` is 0."""
    marked = fields.get("marked", False)
    batches = ((first, count, term, b"entries %d of term %d" % (first, term), marked),) if first else ()
    message = Append(sequence, fields.get("hard_state"), batches, fields.get("responses", ()), fields.get("reset"))
    return encoded(message._replace(is_awaited=fields.get("is_awaited", True)))


FULL = OSError(errno.ENOSPC, "no space")
BROKEN = OSError(errno.EIO, "broken")


def written(*appends):
    scene = LogWriterHarness()
    scene.say(*appends)
    return scene


PAYLOAD = bytes(20_000)  # two of them fill a segment


def large(index, sequence=0, responses=()):
    return Append(sequence or index, None, ((index, 1, 1, PAYLOAD, False),), responses, None)


def grown(last=20):
    """Return a scene with the entries 1 to `last`, in many segments."""
    scene = LogWriterHarness()
    for index in range(1, last + 1):
        scene.say(large(index))
    assert scene.log is not None
    return scene


def compact(scene, *through):
    """Request compaction up to each index and run it to completion."""
    scene.say(*map(CompactLog, through))
    while scene.actor.wakeup_ms == 0:
        scene.wake()
