"""snapshot_writer: stores and reads snapshots in pieces. Pieces that are wrong, late or repeated do no harm."""

import errno
import struct
import zlib

import pytest

from tests.unit.fake_bus import FakeContext, killed_at_each_point, run_batch
from tests.unit.memory_disk import MemoryDisk
from zraft.actors.snapshot_writer import SnapshotWriter
from zraft.bus.delivery import FATAL_ERRORS
from zraft.errors import StorageError
from zraft.messages import (
    ReadSnapshot,
    Recover,
    SnapshotFailed,
    SnapshotRead,
    SnapshotSaved,
    SnapshotWritten,
    WriteSnapshot,
)
from zraft.storage import RealDisk, SnapshotStore
from zraft.storage.kill_points import KillPointDisk
from zraft.storage.snapshots.format import SnapshotEncoder, SnapshotHeader

PIECE = 100
FULL = OSError(errno.ENOSPC, "no space")


def snapshot(index, term=3, size=500):
    encoder = SnapshotEncoder(SnapshotHeader(index, term, b"members of %d" % index))
    parts = [encoder.begin(), *(encoder.add(b"%d" % index * (size // 10)) for _ in range(size // 100))]
    return b"".join([*parts, encoder.finish()])


def pieces(index, source="n2", term=3, data=b""):
    data = data or snapshot(index, term)
    offsets = range(0, len(data), PIECE)
    return [
        WriteSnapshot(source, index, term, offset, data[offset : offset + PIECE], offset + PIECE >= len(data))
        for offset in offsets
    ]


def saved(index, source="n2", older=0, term=3):
    return SnapshotSaved(source, index, term, b"members of %d" % index, len(snapshot(index, term)), older)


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


def written(index):
    """Return a scene with this snapshot."""
    scene = Scene()
    scene.say(*pieces(index))
    return scene


@pytest.fixture
def scene():
    return Scene()


def test_where_there_is_none_it_says_so(scene):
    assert scene.say(Recover()) == [("consensus", SnapshotSaved("", 0, 0, b"", 0, 0))]
    assert scene.say(ReadSnapshot("n3", 0, 0, 100)) == [("consensus", SnapshotRead("n3", 0, 0, b"", 0))]
    assert scene.actor.status() == {"snapshot_bytes": 0, "snapshot_age_seconds": 0, "snapshots_unfinished": {}}


def test_who_hears_of_a_snapshot_hears_what_room_there_is(scene):
    scene.disk.room = 1_234_567
    assert scene.say(*pieces(10))[-1] == ("consensus", saved(10)._replace(free_bytes=1_234_567))
    [(_, answer)] = scene.say(ReadSnapshot("", 0, 0, 9))
    assert answer.free_bytes == 1_234_567


def test_each_piece_is_answered_and_the_last_one_when_all_is_durable(scene):
    *first, last = pieces(10)
    for piece in first:
        end = piece.offset + len(piece.data)
        assert scene.say(piece) == [("consensus", SnapshotWritten("n2", 10, end))]
        assert scene.actor.status()["snapshots_unfinished"] == {"received": {"index": 10, "bytes": end}}
    assert scene.newest() == 0
    syncs = scene.disk.syncs
    assert scene.say(last) == [("consensus", saved(10))]
    assert scene.disk.syncs > syncs
    assert scene.actor.status()["snapshot_bytes"] == len(snapshot(10))
    assert scene.actor.status()["snapshots_unfinished"] == {}


def test_consensus_and_the_applier_hear_of_one_that_the_applier_took():
    sent = Scene().say(*pieces(10, ""), sender="applier")
    assert sent[-2:] == [("consensus", saved(10, "")), ("applier", saved(10, ""))]
    assert {to for to, _ in sent[:-2]} == {"applier"}


def test_the_older_one_is_named_and_the_one_before_it_is_gone(scene):
    for index, older in ((10, 0), (20, 10), (30, 20)):
        assert scene.say(*pieces(index))[-1] == ("consensus", saved(index, older=older))
    assert scene.say(Recover()) == [("consensus", saved(30, "", 20))]
    scene.restart()
    assert scene.say(Recover()) == [("consensus", saved(30, "", 20))]
    assert sum(name.endswith(".snapshot") for name in scene.disk.names) == 2


def test_a_piece_that_comes_twice_is_taken_once(scene):
    sent = [scene.say(piece, piece)[-1] for piece in pieces(10)[:-1]]
    assert [message.offset for _, message in sent] == [piece.offset + PIECE for piece in pieces(10)[:-1]]
    assert scene.say(pieces(10)[-1])[-1] == ("consensus", saved(10))
    assert scene.say(pieces(10)[-1]) == [("consensus", saved(10))], "and so is the last one"
    assert scene.say(pieces(10)[0]) == [("consensus", saved(10))]


def test_pieces_out_of_order_are_told_where_to_go_on(scene):
    first, second, third, *rest = pieces(10)
    assert scene.say(second) == [("consensus", SnapshotWritten("n2", 10, 0))]
    assert scene.say(first, third) == [("consensus", SnapshotWritten("n2", 10, PIECE))] * 2
    assert scene.say(second, first, third, *rest)[-1] == ("consensus", saved(10))


def test_another_leader_goes_on_with_the_same_snapshot(scene):
    scene.say(*pieces(10, "n2")[:2])
    assert scene.say(*pieces(10, "n3")[2:])[-1] == ("consensus", saved(10, "n3"))


@pytest.mark.parametrize(("index", "term"), [(20, 3), (10, 4), (9, 3)])
def test_the_first_piece_of_another_one_drops_what_was_begun(scene, index, term):
    scene.say(*pieces(10)[:2])
    other = pieces(index, term=term)
    assert scene.say(other[1]) == [("consensus", SnapshotWritten("n2", index, 0))], "not its second"
    assert scene.say(pieces(10)[2]) == [("consensus", SnapshotWritten("n2", 10, 3 * PIECE))]
    assert scene.say(*other)[-1] == ("consensus", saved(index, term=term))


def test_taking_and_receiving_do_not_disturb_each_other(scene):
    ours, theirs = pieces(10, ""), pieces(12)
    for own, other in zip(ours[:-1], theirs[:-1], strict=True):
        assert scene.say(own, sender="applier") == [("applier", SnapshotWritten("", 10, own.offset + PIECE))]
        assert scene.say(other) == [("consensus", SnapshotWritten("n2", 12, other.offset + PIECE))]
    assert scene.say(theirs[-1]) == [("consensus", saved(12))]
    assert scene.say(ours[-1], sender="applier") == [("applier", saved(12, ""))], "no file that is not the newest"
    assert scene.newest() == 12


def test_one_that_is_not_newer_is_not_stored(scene):
    scene.say(*pieces(20))
    assert scene.say(*pieces(10)) == [("consensus", saved(20))] * len(pieces(10))
    assert scene.actor.unfinished == {}


@pytest.mark.parametrize("place", [0, 3, 40, 150, -1])
def test_a_damaged_one_is_begun_again(scene, place):
    data = bytearray(snapshot(10))
    data[place] ^= 0x40
    answers = [message for _, message in scene.say(*pieces(10, data=bytes(data)))]
    assert answers[-1] in (SnapshotWritten("n2", 10, 0), SnapshotFailed("n2", 10, getattr(answers[-1], "reason", "")))
    assert scene.newest() == 0 and scene.actor.unfinished == {}
    assert scene.say(*pieces(10))[-1] == ("consensus", saved(10))


def test_one_that_ends_early_or_is_another_than_announced_is_begun_again():
    for data in (snapshot(10)[:-5], snapshot(11)):
        scene = Scene()
        assert scene.say(*pieces(10, data=data))[-1] == ("consensus", SnapshotWritten("n2", 10, 0))
        assert scene.newest() == 0 and scene.actor.unfinished == {}


def test_one_of_another_version_of_zraft_stops_nobody(scene):
    """A leader that was upgraded first sends a snapshot that this node cannot read."""
    preamble = snapshot(10)[:8] + struct.pack("<I", 99)
    data = preamble + struct.pack("<I", zlib.crc32(preamble)) + b"whatever that version says"
    [(to, failed)] = scene.say(pieces(10, data=data)[0])
    assert (to, type(failed), failed.index) == ("consensus", SnapshotFailed, 10)
    assert "version 99" in failed.reason
    assert scene.say(*pieces(10))[-1] == ("consensus", saved(10))


# ---- the disk ------------------------------------------------------------------------------------------------------


@pytest.mark.parametrize("operation", ["create", "write", "sync", "rename"])
def test_a_full_disk_costs_the_snapshot_and_nothing_else(scene, operation):
    scene.say(*pieces(5))
    scene.disk.fail(operation, FULL)
    sent = [message for _, message in scene.say(*pieces(10))]
    [failed] = [message for message in sent if type(message) is SnapshotFailed][:1]
    assert (failed.source, failed.index) == ("n2", 10) and "no space" in failed.reason
    assert not any(type(message) is SnapshotSaved for message in sent)
    scene.disk.heal()
    assert not any("unfinished" in name for name in scene.disk.names), "its bytes are free again"
    assert scene.newest() == 5
    assert scene.say(*pieces(10))[-1] == ("consensus", saved(10, older=5))


def test_a_full_disk_while_another_one_is_begun(scene):
    scene.say(*pieces(10)[:2])
    scene.disk.fail("create", FULL)
    assert type(scene.say(pieces(20)[0])[0][1]) is SnapshotFailed
    scene.disk.heal()
    assert scene.say(pieces(10)[2]) == [("consensus", SnapshotWritten("n2", 10, 0))], "10 was dropped before that"
    assert scene.say(*pieces(20))[-1] == ("consensus", saved(20))


@pytest.mark.parametrize("operation", ["create", "write", "sync", "rename", "sync_directory"])
def test_a_failing_disk_stops_the_node(scene, operation):
    scene.disk.fail(operation, OSError(errno.EIO, "broken"))
    with pytest.raises(StorageError, match="check the disk") as caught:
        scene.say(*pieces(10))
    assert isinstance(caught.value, FATAL_ERRORS)
    assert not any(type(message) is SnapshotSaved for _, message in scene.context.taken())


def test_killed_at_any_kill_point_the_next_incarnation_has_all_or_nothing_of_it():
    """The next incarnation accepts the snapshot again, and no actor was told of a snapshot that does not exist."""
    found = set()
    for scene in killed_at_each_point(lambda: written(5), lambda scene: scene.say(*pieces(10))):
        told = [message.index for _, message in scene.context.taken() if type(message) is SnapshotSaved]
        scene.restart()
        newest = scene.newest()
        assert newest >= max(told, default=5)
        found.add(newest)
        assert scene.say(*pieces(10))[-1] == ("consensus", saved(10, older=5))
        assert not scene.actor.unfinished
    assert found == {5, 10}


def test_killed_while_it_begins_it_begins_again():

    def begin():
        scene = written(5)
        scene.say(*pieces(10)[:2])
        scene.context = FakeContext("snapshot_writer", 2)
        return scene

    for scene in killed_at_each_point(begin, lambda scene: SnapshotWriter(scene.context, scene.open).on_start()):
        scene.restart()
        assert scene.newest() == 5
        assert not any("unfinished" in name for name in scene.disk.names)


def test_a_damaged_file_is_told_of_and_the_older_one_taken(scene, caplog):
    scene.say(*pieces(5), *pieces(10))
    [name] = [name for name in scene.disk.names if name.endswith("10.snapshot")]
    scene.disk.names[name].view[60] ^= 1
    scene.restart()
    assert scene.newest() == 5
    assert name in caplog.text
    assert scene.say(*pieces(10))[-1] == ("consensus", saved(10, older=5))


# ---- reading -------------------------------------------------------------------------------------------------------


def test_reading_gives_the_bytes_to_whoever_asked(scene):
    scene.say(*pieces(5), *pieces(10))
    data = snapshot(10)
    size = len(data)
    assert scene.say(ReadSnapshot("n3", 10, 0, 100)) == [("consensus", SnapshotRead("n3", 10, 0, data[:100], size))]
    read = ReadSnapshot("77", 0, 100, size)
    assert scene.say(read, sender="frontend") == [("frontend", SnapshotRead("77", 10, 100, data[100:], size))]
    assert scene.say(ReadSnapshot("", 5, 0, 9), sender="applier") == [
        ("applier", SnapshotRead("", 5, 0, snapshot(5)[:9], len(snapshot(5))))
    ]
    assert scene.say(ReadSnapshot("n3", 7, 0, 9)) == [("consensus", SnapshotRead("n3", 0, 0, b"", 0))]


def test_who_reads_one_may_finish_though_newer_ones_came(scene):
    scene.say(*pieces(5))
    scene.say(ReadSnapshot("n3", 5, 0, 100))
    for place, index in enumerate((10, 20, 30), 1):
        scene.say(*pieces(index))
        [(_, answer)] = scene.say(ReadSnapshot("n3", 5, 100 * place, 100))
        assert answer.data == snapshot(5)[100 * place : 100 * place + 100]


def test_no_offset_that_a_client_can_think_of_stops_the_node(tmp_path):
    context = FakeContext("snapshot_writer")
    actor = SnapshotWriter(context, lambda: SnapshotStore.open(RealDisk(), str(tmp_path)))
    actor.on_start()
    run_batch(actor, *(("consensus", piece) for piece in pieces(10)))
    context.taken()
    size = len(snapshot(10))
    for offset in (size, size + 1, 1 << 40, (1 << 63) - 1):
        run_batch(actor, ("frontend", ReadSnapshot("1", 10, offset, 256 * 1024)))
        [(_, answer)] = context.taken()
        assert answer[:-1] == ("1", 10, offset, b"", size)
    run_batch(actor, ("frontend", ReadSnapshot("1", (1 << 63) - 1, 0, 9)))
    [(_, answer)] = context.taken()
    assert answer[:-1] == ("1", 0, 0, b"", 0)
    actor.on_stop()


def test_stopping_lets_go_of_the_files(scene):
    scene.say(*pieces(5), *pieces(10)[:2], ReadSnapshot("n3", 5, 0, 9))
    assert scene.disk.handles
    scene.actor.on_stop()
    assert not scene.disk.handles
