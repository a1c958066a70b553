"""An applier and a real snapshot_writer on an in-memory disk. The test controls the order of message delivery."""

from functools import cache

from tests.unit.fake_bus import Clock, FakeContext, run_batch
from tests.unit.memory_disk import MemoryDisk
from zraft.actors.applier.actor import Applier
from zraft.actors.applier.snapshot_policy import SnapshotPolicy
from zraft.actors.snapshot_writer import SnapshotWriter
from zraft.messages import Apply, Entry, EntryKind, Recover, ServeFrom, TakeSnapshot, WriteSnapshot
from zraft.protocol.codec import Op, encode_command
from zraft.protocol.wire.clients import ResponseStatus
from zraft.protocol.wire.peers import pack_entries
from zraft.statemachine.machine import StateMachine
from zraft.statemachine.snapshot_decoder import StateDecoder
from zraft.storage.snapshots.format import SnapshotParser
from zraft.storage.snapshots.store import SnapshotStore

NEVER = SnapshotPolicy(entries=1_000_000, bytes=1 << 40)
VALUE = bytes(1_000)
OK, REFUSED = int(ResponseStatus.OK), int(ResponseStatus.REFUSED)


def command(index, key=b"", value=VALUE):
    """Return the entry at this index: 1 has the members, 2 opens session 2, and the others are its commands."""
    if index == 1:
        return Entry(1, 100, EntryKind.CONFIG, b"the members")
    if index == 2:
        return Entry(1, 100, EntryKind.COMMAND, encode_command(0, 0, 0, Op.OPEN_SESSION))
    set_key = encode_command(2, index - 2, index - 3, Op.SET, key or b"key %06d" % index, value)
    return Entry(1 + index // 50, 100 + index, EntryKind.COMMAND, set_key)


def entries(first, last, *tokens):
    return Apply(first, pack_entries([command(index) for index in range(first, last + 1)]), tokens)


@cache
def machine_after(last):
    machine = StateMachine()
    for index in range(1, last + 1):
        _, time_ms, kind, data = command(index)
        if kind == EntryKind.COMMAND:
            machine.apply(index, time_ms, data)
        else:
            machine.skip(index, time_ms)
    return machine


class ApplierHarness:
    """`applier` and `writer` on one disk.

    `deliver` passes on the waiting messages. `restart` and `restart_writer` start new incarnations.
    """

    def __init__(self, policy=NEVER, disk=None, history_bytes=None):
        self.clock = Clock()
        self.disk = disk or MemoryDisk()
        self.policy = policy
        self.history_bytes = history_bytes
        self.incarnations = {"applier": 0, "snapshot_writer": 0}
        self.restart_writer()
        self.restart()

    def restart(self):
        self.incarnations["applier"] += 1
        self.context = FakeContext("applier", self.incarnations["applier"], clock=self.clock)
        self.context.rng.random = lambda: 0.0
        self.applier = Applier(self.context, self.policy, self.history_bytes)
        self.applier.on_start()
        self.applier.serve_from = ServeFrom(1)
        self.writer_context.sent.clear()

    def restart_writer(self):
        self.incarnations["snapshot_writer"] += 1
        self.writer_context = FakeContext("snapshot_writer", self.incarnations["snapshot_writer"], clock=self.clock)
        self.writer = SnapshotWriter(self.writer_context, lambda: SnapshotStore.open(self.disk, "/data"))
        self.writer.on_start()
        if self.incarnations["snapshot_writer"] > 1:
            self.context.taken_for("snapshot_writer")
            self.applier.on_neighbour_restarted("snapshot_writer")
            self.applier.end_batch()

    def say(self, *messages, sender="consensus"):
        """Handle the messages, and return what the applier sends to consensus."""
        run_batch(self.applier, *((sender, message) for message in messages))
        return self.context.taken_for("consensus")

    def wake(self):
        assert self.applier.wakeup_ms is not None
        self.clock.now_ms, self.applier.wakeup_ms = max(self.clock.now_ms, self.applier.wakeup_ms), None
        self.applier.on_wakeup(self.clock.now_ms)
        self.applier.end_batch()

    def to_writer(self):
        """Pass on the applier's messages to the snapshot_writer, and return them."""
        messages = self.context.taken_for("snapshot_writer")
        run_batch(self.writer, *(("applier", message) for message in messages))
        return messages

    def to_applier(self, limit=1_000):
        """Deliver up to `limit` responses to the applier, and return them."""
        messages = self.writer_context.taken_for("applier")
        self.writer_context.sent = [("applier", message) for message in messages[limit:]]
        run_batch(self.applier, *(("snapshot_writer", message) for message in messages[:limit]))
        return messages[:limit]

    def deliver(self):
        """Deliver messages and wakeups until both actors are idle, without waiting for a snapshot to become due."""
        for _ in range(100_000):
            carried = self.to_writer() + self.to_applier()
            if self.applier.wakeup_ms is not None and not self.only_cools_down():
                self.wake()
            elif not carried:
                return
        raise AssertionError("the actors never became idle")

    def only_cools_down(self):
        taker = self.applier.taker
        return taker.taking is None and taker.next_ms is not None and taker.next_ms == self.applier.wakeup_ms

    def begin(self):
        """Let the applier load its state, and report it to consensus."""
        self.deliver()
        self.say(Recover())
        return self

    def responses(self):
        return [response for message in self.context.taken_for("frontend") for response in message.responses]

    def files(self):
        return files_of(self.disk)


def files_of(disk):
    """Return the bytes of the snapshots on a disk, by their indexes."""
    return {int(name[-25:-9]): bytes(inode.view) for name, inode in disk.names.items() if name.endswith(".snapshot")}


def restored(data):
    """Return the header of a snapshot file, and the state in it."""
    parser, restoring = SnapshotParser(), StateDecoder()
    for chunk in parser.feed(data):
        restoring.feed(chunk)
    assert parser.complete
    return parser.header, restoring.finish()


@cache
def image_with_snapshot(last):
    scene = ApplierHarness().begin()
    scene.say(entries(1, last), TakeSnapshot(9, 0))
    scene.deliver()
    return scene.disk.image()


def taken(last):
    """Return a disk with a snapshot at index `last`."""
    return image_with_snapshot(last).after_crash("kept")


def behind(last, snapshot):
    """An applier at `last` on whose disk a snapshot from the leader has just been stored."""
    scene = ApplierHarness().begin()
    scene.say(entries(1, last))
    data = files_of(taken(snapshot))[snapshot]
    for offset in range(0, len(data), 100_000):
        chunk = data[offset : offset + 100_000]
        is_last = offset + len(chunk) == len(data)
        message = WriteSnapshot("n2", snapshot, command(snapshot).term, offset, chunk, is_last)
        run_batch(scene.writer, ("consensus", message))
    assert list(scene.files()) == [snapshot]
    scene.writer_context.taken()
    return scene
