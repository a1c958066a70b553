"""The snapshot writer stores and reads snapshots in chunks, and tolerates corrupt, late and duplicate chunks."""

import errno
import struct
import zlib

import pytest

from tests.unit.actors.snapshot_writer_harness import CHUNK_BYTES, FULL, Scene, chunks, snapshot
from tests.unit.fake_bus import FakeContext, killed_at_each_point, run_batch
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
)
from zraft.storage.disk import RealDisk
from zraft.storage.snapshots.store import SnapshotStore


def saved(index, source="n2", older=0, term=3):
    return SnapshotSaved(source, index, term, b"members of %d" % index, len(snapshot(index, term)), older)


def written(index):
    """Return a scene with this snapshot."""
    scene = Scene()
    scene.say(*chunks(index))
    return scene


@pytest.fixture
def scene():
    return Scene()


def test_an_empty_store_reports_no_snapshot(scene):
    assert scene.say(Recover()) == [("consensus", SnapshotSaved("", 0, 0, b"", 0, 0))]
    assert scene.say(ReadSnapshot("n3", 0, 0, 100)) == [("consensus", SnapshotRead("n3", 0, 0, b"", 0))]
    assert scene.actor.status() == {
        "snapshot_bytes": 0, "snapshot_age_seconds": 0, "snapshots_unfinished": {}, "snapshot_failures": 0,
        "snapshot_error": "", "disk_size_bytes": None, "disk_free_bytes": None, "disk_needed_bytes": None,
        "snapshot_damage": "", "snapshot_damage_found": 0,
    }  # fmt: skip


def test_responses_include_the_free_disk_space(scene):
    scene.disk.room = 1_234_567
    assert scene.say(*chunks(10))[-1] == ("consensus", saved(10)._replace(free_bytes=1_234_567))
    [(_, answer)] = scene.say(ReadSnapshot("", 0, 0, 9))
    assert answer.free_bytes == 1_234_567


def test_each_chunk_is_acknowledged_and_the_last_only_when_durable(scene):
    *first, last = chunks(10)
    for chunk in first:
        end = chunk.offset + len(chunk.data)
        assert scene.say(chunk) == [("consensus", SnapshotWritten("n2", 10, end))]
        assert scene.actor.status()["snapshots_unfinished"] == {"received": {"index": 10, "bytes": end}}
    assert scene.newest() == 0
    syncs = scene.disk.syncs
    assert scene.say(last) == [("consensus", saved(10))]
    assert scene.disk.syncs > syncs
    assert scene.actor.status()["snapshot_bytes"] == len(snapshot(10))
    assert scene.actor.status()["snapshots_unfinished"] == {}


def test_a_local_snapshot_is_announced_to_consensus_and_the_applier():
    sent = Scene().say(*chunks(10, ""), sender="applier")
    assert sent[-2:] == [("consensus", saved(10, "")), ("applier", saved(10, ""))]
    assert {to for to, _ in sent[:-2]} == {"applier"}


def test_only_the_two_newest_snapshots_are_kept(scene):
    for index, older in ((10, 0), (20, 10), (30, 20)):
        assert scene.say(*chunks(index))[-1] == ("consensus", saved(index, older=older))
    assert scene.say(Recover()) == [("consensus", saved(30, "", 20))]
    scene.restart()
    assert scene.say(Recover()) == [("consensus", saved(30, "", 20))]
    assert sum(name.endswith(".snapshot") for name in scene.disk.names) == 2


def test_a_duplicate_chunk_is_written_once(scene):
    sent = [scene.say(chunk, chunk)[-1] for chunk in chunks(10)[:-1]]
    assert [message.offset for _, message in sent] == [chunk.offset + CHUNK_BYTES for chunk in chunks(10)[:-1]]
    assert scene.say(chunks(10)[-1])[-1] == ("consensus", saved(10))
    assert scene.say(chunks(10)[-1]) == [("consensus", saved(10))], "a duplicate last chunk is harmless too"
    assert scene.say(chunks(10)[0]) == [("consensus", saved(10))]


def test_an_out_of_order_chunk_gets_the_expected_offset(scene):
    first, second, third, *rest = chunks(10)
    assert scene.say(second) == [("consensus", SnapshotWritten("n2", 10, 0))]
    assert scene.say(first, third) == [("consensus", SnapshotWritten("n2", 10, CHUNK_BYTES))] * 2
    assert scene.say(second, first, third, *rest)[-1] == ("consensus", saved(10))


def test_a_new_leader_can_resume_the_same_snapshot(scene):
    scene.say(*chunks(10, "n2")[:2])
    assert scene.say(*chunks(10, "n3")[2:])[-1] == ("consensus", saved(10, "n3"))


@pytest.mark.parametrize(("index", "term"), [(20, 3), (10, 4), (9, 3)])
def test_the_first_chunk_of_another_snapshot_discards_the_unfinished_one(scene, index, term):
    scene.say(*chunks(10)[:2])
    other = chunks(index, term=term)
    assert scene.say(other[1]) == [("consensus", SnapshotWritten("n2", index, 0))], (
        "only a first chunk starts a snapshot"
    )
    assert scene.say(chunks(10)[2]) == [("consensus", SnapshotWritten("n2", 10, 3 * CHUNK_BYTES))]
    assert scene.say(*other)[-1] == ("consensus", saved(index, term=term))


def test_local_and_received_snapshots_are_independent(scene):
    ours, theirs = chunks(10, ""), chunks(12)
    for own, other in zip(ours[:-1], theirs[:-1], strict=True):
        assert scene.say(own, sender="applier") == [("applier", SnapshotWritten("", 10, own.offset + CHUNK_BYTES))]
        assert scene.say(other) == [("consensus", SnapshotWritten("n2", 12, other.offset + CHUNK_BYTES))]
    assert scene.say(theirs[-1]) == [("consensus", saved(12))]
    assert scene.say(ours[-1], sender="applier") == [("applier", saved(12, ""))], "a superseded snapshot is not saved"
    assert scene.newest() == 12


def test_an_outdated_snapshot_is_not_stored(scene):
    scene.say(*chunks(20))
    assert scene.say(*chunks(10)) == [("consensus", saved(20))] * len(chunks(10))
    assert scene.actor.unfinished == {}


@pytest.mark.parametrize("place", [0, 3, 40, 150, -1])
def test_a_corrupt_transfer_starts_over(scene, place):
    data = bytearray(snapshot(10))
    data[place] ^= 0x40
    answers = [message for _, message in scene.say(*chunks(10, data=bytes(data)))]
    assert answers[-1] in (SnapshotWritten("n2", 10, 0), SnapshotFailed("n2", 10, getattr(answers[-1], "reason", "")))
    assert scene.newest() == 0 and scene.actor.unfinished == {}
    assert scene.say(*chunks(10))[-1] == ("consensus", saved(10))


def test_a_truncated_or_mislabeled_transfer_starts_over():
    for data in (snapshot(10)[:-5], snapshot(11)):
        scene = Scene()
        assert scene.say(*chunks(10, data=data))[-1] == ("consensus", SnapshotWritten("n2", 10, 0))
        assert scene.newest() == 0 and scene.actor.unfinished == {}


def test_an_unsupported_snapshot_version_is_not_fatal(scene):
    """A leader that was upgraded first sends a snapshot that this node cannot read."""
    preamble = snapshot(10)[:8] + struct.pack("<I", 99)
    data = preamble + struct.pack("<I", zlib.crc32(preamble)) + b"whatever that version says"
    [(to, failed)] = scene.say(chunks(10, data=data)[0])
    assert (to, type(failed), failed.index) == ("consensus", SnapshotFailed, 10)
    assert "version 99" in failed.reason
    assert scene.say(*chunks(10))[-1] == ("consensus", saved(10))


# ---- the disk ------------------------------------------------------------------------------------------------------


@pytest.mark.parametrize("operation", ["create", "write", "sync", "rename"])
def test_a_full_disk_fails_only_the_current_snapshot(scene, operation):
    scene.say(*chunks(5))
    scene.disk.fail(operation, FULL)
    sent = [message for _, message in scene.say(*chunks(10))]
    [failed] = [message for message in sent if type(message) is SnapshotFailed][:1]
    assert (failed.source, failed.index) == ("n2", 10) and "no space" in failed.reason
    assert not any(type(message) is SnapshotSaved for message in sent)
    scene.disk.heal()
    assert not any("unfinished" in name for name in scene.disk.names), "its bytes are free again"
    assert scene.newest() == 5
    assert scene.say(*chunks(10))[-1] == ("consensus", saved(10, older=5))


def test_a_full_disk_when_switching_snapshots_discards_both(scene):
    scene.say(*chunks(10)[:2])
    scene.disk.fail("create", FULL)
    assert type(scene.say(chunks(20)[0])[0][1]) is SnapshotFailed
    scene.disk.heal()
    assert scene.say(chunks(10)[2]) == [("consensus", SnapshotWritten("n2", 10, 0))], "10 was dropped before that"
    assert scene.say(*chunks(20))[-1] == ("consensus", saved(20))


@pytest.mark.parametrize("operation", ["create", "write", "sync", "rename", "sync_directory"])
def test_a_failing_disk_stops_the_node(scene, operation):
    scene.disk.fail(operation, OSError(errno.EIO, "broken"))
    with pytest.raises(StorageError, match="check the disk") as caught:
        scene.say(*chunks(10))
    assert isinstance(caught.value, FATAL_ERRORS)
    assert not any(type(message) is SnapshotSaved for _, message in scene.context.taken())


def test_saving_is_atomic_at_every_kill_point():
    """The next incarnation accepts the snapshot again, and only saved snapshots were announced."""
    found = set()
    for scene in killed_at_each_point(lambda: written(5), lambda scene: scene.say(*chunks(10))):
        announced = [message.index for _, message in scene.context.taken() if type(message) is SnapshotSaved]
        scene.restart()
        newest = scene.newest()
        assert newest >= max(announced, default=5)
        found.add(newest)
        assert scene.say(*chunks(10))[-1] == ("consensus", saved(10, older=5))
        assert not scene.actor.unfinished
    assert found == {5, 10}


def test_a_kill_during_startup_is_recoverable():

    def begin():
        scene = written(5)
        scene.say(*chunks(10)[:2])
        scene.context = FakeContext("snapshot_writer", 2)
        return scene

    for scene in killed_at_each_point(begin, lambda scene: SnapshotWriter(scene.context, scene.open).on_start()):
        scene.restart()
        assert scene.newest() == 5
        assert not any("unfinished" in name for name in scene.disk.names)


def test_a_corrupt_file_is_logged_and_the_older_snapshot_used(scene, caplog):
    scene.say(*chunks(5), *chunks(10))
    [name] = [name for name in scene.disk.names if name.endswith("10.snapshot")]
    scene.disk.names[name].view[60] ^= 1
    scene.restart()
    assert scene.newest() == 5
    assert name in caplog.text
    assert scene.say(*chunks(10))[-1] == ("consensus", saved(10, older=5))


# ---- reading -------------------------------------------------------------------------------------------------------


def test_reads_return_data_to_the_requester(scene):
    scene.say(*chunks(5), *chunks(10))
    data = snapshot(10)
    size = len(data)
    assert scene.say(ReadSnapshot("n3", 10, 0, 100)) == [("consensus", SnapshotRead("n3", 10, 0, data[:100], size))]
    read = ReadSnapshot("77", 0, 100, size)
    assert scene.say(read, sender="frontend") == [("frontend", SnapshotRead("77", 10, 100, data[100:], size))]
    assert scene.say(ReadSnapshot("", 5, 0, 9), sender="applier") == [
        ("applier", SnapshotRead("", 5, 0, snapshot(5)[:9], len(snapshot(5))))
    ]
    assert scene.say(ReadSnapshot("n3", 7, 0, 9)) == [("consensus", SnapshotRead("n3", 0, 0, b"", 0))]


def test_a_reader_can_finish_a_superseded_snapshot(scene):
    scene.say(*chunks(5))
    scene.say(ReadSnapshot("n3", 5, 0, 100))
    for place, index in enumerate((10, 20, 30), 1):
        scene.say(*chunks(index))
        [(_, answer)] = scene.say(ReadSnapshot("n3", 5, 100 * place, 100))
        assert answer.data == snapshot(5)[100 * place : 100 * place + 100]


def test_an_out_of_range_offset_is_not_fatal(tmp_path):
    context = FakeContext("snapshot_writer")
    actor = SnapshotWriter(context, lambda: SnapshotStore.open(RealDisk(), str(tmp_path)))
    actor.on_start()
    run_batch(actor, *(("consensus", chunk) for chunk in chunks(10)))
    context.taken()
    size = len(snapshot(10))
    for offset in (size, size + 1, 1 << 40, (1 << 63) - 1):
        run_batch(actor, ("frontend", ReadSnapshot("1", 10, offset, 256 * 1024)))
        [(_, answer)] = context.taken()
        assert answer[:5] == ("1", 10, offset, b"", size)
    run_batch(actor, ("frontend", ReadSnapshot("1", (1 << 63) - 1, 0, 9)))
    [(_, answer)] = context.taken()
    assert answer[:5] == ("1", 0, 0, b"", 0)
    actor.on_stop()


def test_stopping_closes_the_files(scene):
    scene.say(*chunks(5), *chunks(10)[:2], ReadSnapshot("n3", 5, 0, 9))
    assert scene.disk.handles
    scene.actor.on_stop()
    assert not scene.disk.handles
