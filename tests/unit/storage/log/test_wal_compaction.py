"""Log compaction, resets and marked batches, and recovery after them (index-order)."""

import errno
import os

import pytest
from hypothesis import given
from hypothesis import strategies as st

from tests.sampling import sampled
from tests.unit.memory_disk import CRASH_MODES, MemoryDisk
from tests.unit.storage.snapshot_model import open_store, put
from tests.unit.storage.wal_model import Contents, Script, contents_of, damaged, open_log, payload
from zraft.errors import ImpossibleState
from zraft.storage.errors import CorruptLog, UnsupportedVersion
from zraft.storage.log import format as layout
from zraft.storage.log.format import Batch, HardState

BROKEN = OSError(errno.EIO, os.strerror(errno.EIO))


def segments(disk):
    return sorted(int(name[-20:-4]) for name in disk.names if name.endswith(".wal"))


def recovered(script):
    """Return the log recovered after a crash that loses all unsynced data."""
    return open_log(script.disk.image().after_crash("lost"))


def filled(count=8, size=1200):
    """Return a script with batches of 3 entries, three batches per segment, in terms 1, 1, 2, 2, ..."""
    script = Script(MemoryDisk())
    for number in range(count):
        script.append([Batch(number * 3 + 1, 3, number // 2 + 1, payload(number, size))], HardState(number + 1, "n1"))
    return script


@pytest.fixture
def script():
    return filled()


def test_compact_removes_one_segment_per_call_oldest_first(script):
    assert segments(script.disk) == [1, 2, 3]
    script.disk.operations.clear()
    assert script.log.compact(22)
    assert script.disk.operations == ["unlink 0000000000000001.wal", "sync_directory data"]
    assert script.log.base == (10, 2)
    assert not script.log.compact(22)
    assert segments(script.disk) == [3]
    assert (script.log.base, script.log.last_index) == ((19, 4), 24)
    assert not script.log.compact(22)
    assert not script.log.compact(24)
    assert segments(script.disk) == [3]


def test_segment_that_holds_the_entry_stays():
    for through in range(25):
        script = filled()
        while script.log.compact(through):
            pass
        base = script.log.base[0]
        assert base == max([0, *(first for first in (10, 19) if first <= through)])
        assert segments(script.disk)[0] == (base + 8) // 9 + (base == 0)
        assert script.log.first_index == base + 1


def test_compaction_past_the_end_is_a_programming_error(script):
    for through in (25, -1):
        with pytest.raises(ImpossibleState, match=f"through={through}, last=24"):
            script.log.compact(through)
    assert segments(script.disk) == [1, 2, 3]


def test_compaction_closes_a_segment_that_was_being_read(script):
    assert script.log.read(1, 0)[0].first_index == 1
    script.compact(24)
    assert all(inode.path in script.disk.names for inode in script.disk.handles.values())
    assert [batch.first_index for batch in script.log.read(20, 10**6)] == [19, 22]


def test_compacted_log_without_entries_is_rejected():
    """Compaction never leaves such a log, so the missing segments had entries that are needed."""
    script = filled(3)
    script.append([], HardState(9, "n" * 1000))
    script.append([], HardState(10, "n" * 1000))
    script.append([], HardState(11, "n" * 1000))
    script.append([], HardState(12, "n" * 1000))
    copy = script.disk.image().after_crash("kept")
    copy.unlink("/data/0000000000000001.wal")
    with pytest.raises(CorruptLog, match="no entries"):
        open_log(copy)
    assert not copy.handles


def test_reset_may_go_back_but_not_before_the_base(script):
    """A snapshot that conflicts with the log ends before the log does. One from before the base would be outdated."""
    script.append([], None, (20, 9))
    assert contents_of(recovered(script)) == Contents(HardState(8, "n1"), (), (20, 9))
    for index in (19, 0):
        with pytest.raises(ImpossibleState, match=f"index={index}, base=20"):
            script.log.append([], None, (index, 9))
    with pytest.raises(ImpossibleState, match="first=20"):
        script.log.append([Batch(20, 1, 9, b"")], None)
    script.append([], None, (20, 9))


def test_segments_before_a_reset_can_be_compacted(script):
    script.append([], None, (100, 8))
    script.compact(100)
    assert segments(script.disk) == [3]
    assert script.contents.base == (100, 8)
    assert contents_of(recovered(script)) == script.contents
    script.append([Batch(101, 1, 8, payload(1, 4000))])
    script.append([Batch(102, 1, 8, payload(1, 4000))])
    script.compact(100)
    assert script.contents.base == (100, 8), "its record is the base"
    script.compact(102)
    assert script.contents.base == (102, 8)
    assert contents_of(recovered(script)) == script.contents


def test_unknown_flags_are_rejected_as_a_newer_version(monkeypatch):
    script = Script(MemoryDisk())
    tail = script.log._tail
    newer = layout.Encoder(tail.crc, tail.end, 0, tail.identity)
    monkeypatch.setattr(layout, "_MARKED", 1 << 31)
    newer.add_batch(Batch(1, 1, 1, b"", True))
    monkeypatch.undo()
    with pytest.raises(UnsupportedVersion, match="flags at byte 8192"):
        open_log(damaged(script.disk, tail.path, tail.end, b"".join(newer.parts)))


@pytest.mark.parametrize("kind", ["batch", "reset then batch"])
def test_well_formed_records_that_leave_a_gap_are_rejected(script, kind):
    """A batch may begin below the base only if older segments were removed and no reset has set the base."""
    script.compact(24)
    tail = script.log._tail
    wrong = layout.Encoder(tail.crc, tail.end, 0, tail.identity)
    if kind == "batch":
        wrong.add_batch(Batch(26, 1, 1, b""))
    else:
        wrong.add_reset(30, 5)
        wrong.add_batch(Batch(30, 1, 1, b""))
    with pytest.raises(CorruptLog, match="gap in the log"):
        open_log(damaged(script.disk, tail.path, tail.end, b"".join(wrong.parts)))


@pytest.mark.slow
@pytest.mark.parametrize("mode", sampled(CRASH_MODES, CRASH_MODES[:6]))
def test_crash_at_every_step_of_taking_and_installing_a_snapshot(mode):
    """Use the log and snapshots on one disk in the same order as a node (snapshot-survives-a-crash, index-order).

    After a crash, the snapshot covers the log's base, and every acknowledged entry is in one of the two.
    """
    disk = MemoryDisk()
    moments = []
    acknowledged = {"last": 0, "term": 0}
    disk.after = lambda: moments.append((disk.image(), dict(acknowledged)))
    log, store = open_log(disk), open_store(disk)

    def append(batches, hard_state, reset=None):
        log.append(batches, hard_state, reset)
        acknowledged["last"] = log.last_index
        acknowledged["term"] = log.hard_state.term if log.hard_state else 0

    for number in range(6):
        append([Batch(number * 3 + 1, 3, 1, payload(number, 1300))], HardState(1, "n1"))
    put(store, 12)
    while log.compact(12):
        pass
    append([Batch(19, 3, 2, payload(1, 3000))], HardState(2, "n2"))
    put(store, 20)
    while log.compact(20):
        pass
    put(store, 60, "received")
    append([Batch(61, 1, 4, b"")], HardState(4, None), (60, 4))
    while log.compact(60):
        pass
    append([Batch(62, 2, 4, payload(2, 3900))], None)
    put(store, 63)
    while log.compact(63):
        pass
    assert log.base == (62, 4)
    assert segments(disk)[0] > 2
    for image, before in moments:
        copy = image.after_crash(mode)
        log, store = open_log(copy), open_store(copy)
        covered = 0 if store.newest is None else store.newest.header.index
        assert store.damaged == []
        assert log.base[0] <= covered
        assert max(log.last_index, covered) >= before["last"]
        assert (log.hard_state.term if log.hard_state else 0) >= before["term"]


operations = st.lists(
    st.one_of(
        st.tuples(
            st.just("append"),
            st.lists(st.tuples(st.integers(0, 6), st.integers(1, 4), st.integers(0, 1500)), max_size=3),
            st.booleans(),
        ),
        st.tuples(st.just("reset"), st.integers(0, 9), st.booleans()),
        st.tuples(st.just("compact"), st.integers(0, 6), st.booleans()),
        st.tuples(st.just("crash"), st.sampled_from(["lost", "kept", "torn-1", "torn-2"]), st.booleans()),
        st.tuples(st.just("prepare"), st.none(), st.booleans()),
    ),
    min_size=15,
    max_size=30,
)


@pytest.mark.slow
@given(operations)
def test_any_sequence_of_appends_resets_compactions_and_crashes(steps):
    """`contents_of` also compares the marked batches, the term runs and the pages with each other."""
    script = Script(MemoryDisk())
    for number, (kind, argument, flag) in enumerate(steps, start=1):
        base, last_index = script.log.base[0], script.log.last_index
        if kind == "append":
            batches = []
            for back, count, length in argument:
                first_index = max(base + 1, last_index + 1 - back)
                batches.append(Batch(first_index, count, number, payload(number, length), flag))
                last_index = first_index + count - 1
            script.append(batches, HardState(number, f"n{number}") if flag else None)
        elif kind == "reset":
            index = max(1, base, last_index - 3 + argument)
            script.append([Batch(index + 1, 2, number, b"behind")] if flag else [], None, (index, number))
        elif kind == "compact":
            script.compact(max(base, last_index - argument))
        elif kind == "prepare":
            script.log.prepare_ahead()
        else:
            script.disk = script.disk.image().after_crash(argument)
            script.log = open_log(script.disk)
        assert contents_of(script.log) == script.contents
