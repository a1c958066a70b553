"""A damaged log is rejected, or opens after the damage with its end and its hard state intact. Only an unsynced tail is
truncated (cut-only-torn-tails, the-log-knows-its-end, survive-only-covered-damage)."""

import errno
import json
import struct
from types import SimpleNamespace
from zlib import crc32

import pytest

from tests.unit.memory_disk import MemoryDisk
from tests.unit.storage.wal_model import SEGMENT_BYTES, Script, contents_of, damaged, open_log, payload
from tests.wording import facts, mentions
from zraft.storage.documents import save_document
from zraft.storage.errors import CorruptLog, DiskFull, UnsupportedVersion
from zraft.storage.log import format as layout
from zraft.storage.log.format import Batch, HardState
from zraft.storage.log.wal import WriteAheadLog

FIRST = "/data/0000000000000001.wal"
SECOND = "/data/0000000000000002.wal"
THIRD = "/data/0000000000000003.wal"


def flipped(disk, path, offset):
    return damaged(disk, path, offset, bytes([disk.names[path].view[offset] ^ 0x10]))


@pytest.fixture
def script():
    script = Script(MemoryDisk())
    script.append([Batch(1, 1, 1, payload(1, 20))], HardState(1, "n1"))
    script.append([Batch(2, 2, 1, payload(2, 30)), Batch(4, 1, 1, payload(3, 5))])
    script.append([Batch(5, 1, 1, payload(4, 41))])
    return script


def loses_entries(disk, contents):
    """Return whether the log is rejected, or begins later. Whatever it still has must be right."""
    try:
        log = open_log(disk)
    except CorruptLog as error:
        assert ".wal: corrupt at byte" in str(error)
        assert not disk.handles
        return True
    assert contents_of(log) == contents.with_base(log.base[0])
    assert log.damage or log.base == contents.base
    return log.base != contents.base


@pytest.mark.slow
def test_every_flipped_byte_of_a_synced_record_is_detected(script):
    end = script.log._tail.end
    found = [offset for offset in range(8192, end) if open_log(flipped(script.disk, FIRST, offset)).damage]
    assert len(found) > (end - 8192) * 0.9  # the rest is padding
    for offset in range(8192, end):
        loses_entries(flipped(script.disk, FIRST, offset), script.contents)


@pytest.mark.slow
def test_a_damaged_header_or_checkpoint_loses_nothing(script):
    for offset in (*range(100), *range(100, 4080, 50), *range(4080, 4200)):
        disk = flipped(script.disk, FIRST, offset)
        assert not loses_entries(disk, script.contents)
        assert bool(open_log(disk.image().after_crash("kept")).damage) == (offset < 4096)


def test_a_damaged_header_and_checkpoint_together_are_rejected(script):
    with pytest.raises(CorruptLog, match=facts(f"{FIRST} ... byte 4096")):
        open_log(damaged(script.disk, FIRST, 0, bytes(8192)))


@pytest.mark.parametrize("crash", ["kept", "lost"])
def test_zeros_before_the_last_write_are_detected(script, crash):
    """A power failure loses the latest checkpoint, but the one before it has been synced with the last write."""
    disk, index = script.disk.image().after_crash(crash), script.log._index
    for position in range(4 if crash == "kept" else 3):
        offset = index.place(position).offset
        log = open_log(damaged(disk, FIRST, offset, bytes(SEGMENT_BYTES - offset)))
        assert log.damage and log.base[0] == log.last_index >= 4


def test_a_segment_that_is_zero_after_its_header_is_rejected(script):
    with pytest.raises(CorruptLog, match=facts(f"{FIRST} ... byte 4096")):
        open_log(damaged(script.disk, FIRST, 4096, bytes(SEGMENT_BYTES - 4096)))


def test_a_power_failure_can_hide_damage_in_the_last_write(script):
    """Nothing on the disk shows that the batch was durable. docs/internals/safety.md lists this limit."""
    log = open_log(flipped(script.disk.image().after_crash("lost"), FIRST, script.log._tail.end - 20))
    assert (log.last_index, log.damage) == (4, "")


@pytest.mark.slow
def test_without_a_checkpoint_later_records_reveal_corruption(script):
    disk, last = damaged(script.disk, FIRST, 4096, bytes(100)), script.log._index.place(3).offset
    found = [offset for offset in range(8192, last) if loses_entries(flipped(disk, FIRST, offset), script.contents)]
    assert len(found) > (last - 8192) * 0.9


def test_a_vote_that_may_be_in_the_damaged_part_rejects_the_log(script):
    script.append([], HardState(2, "n2"))
    vote = script.log._tail.end - 8
    script.append([Batch(6, 1, 2, b"later")])
    script.append([Batch(7, 1, 2, b"later")])
    disk = flipped(script.disk, FIRST, vote)
    assert open_log(disk.image().after_crash("kept")).hard_state == HardState(2, "n2"), "from the checkpoint"
    with pytest.raises(CorruptLog):
        open_log(damaged(disk, FIRST, 4096, bytes(100)))


@pytest.mark.parametrize(("term", "base"), [(1, (5, 1)), (2, (6, 2))])
def test_the_entry_after_the_damage_is_kept_if_the_term_before_it_is_known(script, term, base):
    offset = script.log._tail.end - 20
    script.append([Batch(6, 1, term, b"later")])
    assert open_log(flipped(script.disk, FIRST, offset)).base == base


def test_records_that_differ_from_the_checkpoint_are_rejected(script):
    """A lost write has left a record of the same size, which an earlier attempt wrote."""
    other = Script(script.disk.image().after_crash("kept"))
    end = script.log._tail.end
    script.append([Batch(6, 1, 1, b"acknowledged")])
    other.log.append([Batch(6, 1, 1, b"first effort")], None)
    with pytest.raises(CorruptLog, match=facts(f"{FIRST} ... byte {script.log._tail.end}")):
        open_log(damaged(script.disk, FIRST, end, other.disk.names[FIRST].view[end:]))


def test_an_unreadable_page_counts_as_damage(script):
    script.append([Batch(6, 1, 1, payload(5, 4000))])
    disk, read = script.disk.image().after_crash("kept"), MemoryDisk.read

    def read_around(handle, offset, length):
        if disk.handles[handle].path == FIRST and offset + length > 8192:
            raise OSError(errno.EIO, "Input/output error")
        return read(disk, handle, offset, length)

    disk.read = read_around
    assert loses_entries(disk, script.contents)
    assert open_log(script.disk.image().after_crash("kept")).base == (0, 0)


def test_logs_of_older_versions_open_and_reveal_damage_by_their_end_marker(script):
    """They have no checkpoint. The oldest have other data in its place, no file size, and no room after the records."""
    contents, tail = script.contents, script.log._tail
    header = layout.decode_header(bytes(script.disk.names[FIRST].view[:4096]))
    old = damaged(script.disk, FIRST, 0, layout.encode_header(header._replace(file_bytes=0, has_checkpoint=False)))
    old = damaged(old, FIRST, 4096, struct.pack("<QI", tail.end, 0x1234_5678).ljust(100, b"\0"))
    full = old.image().after_crash("kept")
    del full.names[FIRST].view[tail.end :]
    fields = struct.pack("<IQIB3x", 0xFFFF_FFFF, tail.end, 0, 0)
    marked = damaged(old, FIRST, tail.end, struct.pack("<4sII", b"zRec", crc32(fields, tail.identity), 0) + fields)
    with pytest.raises(CorruptLog):
        open_log(flipped(marked, FIRST, tail.end - 20))
    for disk in (old, full, marked):
        log = open_log(disk)
        assert contents_of(log) == contents and not log.damage
        log.append([Batch(6, 1, 1, b"next")], None)
        assert contents_of(open_log(disk.image().after_crash("lost"))) == contents.with_batch(Batch(6, 1, 1, b"next"))


def test_truncated_tail_is_zeroed(script):
    end = script.log._tail.end
    disk = damaged(script.disk, FIRST, end, b"\x01garbage" * 90)
    log = open_log(disk)
    assert contents_of(log) == script.contents
    assert not any(disk.names[FIRST].durable[end:])


def test_payload_that_resembles_a_record_is_not_mistaken_for_corruption(script):
    """A payload may contain a record of another store, whose durable offset would mean damage here."""
    forged = b"zRec" + bytes(12) + b"\xff" * 4 + bytes(12)
    end = script.log._tail.end
    images = []
    script.disk.after = lambda: images.append(script.disk.image())
    script.append([Batch(6, 1, 1, b"x" * 2000), Batch(7, 1, 1, forged * 20)])
    torn = images[0].after_crash("kept")
    inode = torn.names[FIRST]
    inode.view[end : end + 40] = bytes(40)
    assert b"zRec" in inode.view[end + 2000 :]
    assert open_log(torn).last_index == 5


@pytest.fixture
def long_script(script):
    script.append([Batch(6, 1, 2, payload(5, 4000))], HardState(2, "n2"))
    assert SECOND in script.disk.names
    return script


@pytest.mark.slow
def test_every_flipped_byte_before_the_last_segment_is_survived(long_script):
    logs = [open_log(flipped(long_script.disk, FIRST, offset)) for offset in range(8192, 8192 + 300)]
    assert all(contents_of(log) == long_script.contents.with_base(log.base[0]) for log in logs)
    assert sum(bool(log.damage) for log in logs) > 200
    assert mentions(logs[40].damage, f"{FIRST} ... byte 8192 ... durable")


def test_missing_segments_are_detected(long_script):
    long_script.append([Batch(7, 1, 2, payload(6, 4000))])

    def without(*paths):
        copy = long_script.disk.image().after_crash("lost")
        for path in paths:
            copy.unlink(path)
        return copy

    for missing, named in (([THIRD], THIRD), ([SECOND, THIRD], SECOND), ([FIRST, SECOND, THIRD], FIRST)):
        with pytest.raises(CorruptLog, match=f"{named}.*missing"):
            open_log(without(*missing))
    log = open_log(without(SECOND))
    assert mentions(log.damage, f"{SECOND} ... missing")
    assert contents_of(log) == long_script.contents.with_base(6)


def test_a_segment_that_an_older_version_left_unsealed_is_sealed_at_startup(long_script):
    disk = damaged(long_script.disk, FIRST, 4096, bytes(100))
    open_log(disk)
    disk = disk.image().after_crash("lost")
    disk.unlink(SECOND)
    with pytest.raises(CorruptLog, match=f"{SECOND}.*missing"):
        open_log(disk)


def test_nothing_is_appended_to_a_segment_before_its_predecessor_is_sealed(script):
    script.disk.fail("write", OSError(errno.ENOSPC, "full"), FIRST)
    for _ in range(2):
        with pytest.raises(DiskFull):
            script.log.append([Batch(6, 1, 1, payload(5, 4000))], None)
    script.disk.heal()
    script.append([Batch(6, 1, 1, payload(5, 4000))])
    disk = script.disk.image().after_crash("lost")
    disk.unlink(SECOND)
    with pytest.raises(CorruptLog):
        open_log(disk)


def test_a_truncated_segment_is_detected(long_script):
    for path in (FIRST, SECOND):
        for length in (0, 100, 5000, 8192, 8300, *([SEGMENT_BYTES - 8] if path == SECOND else [])):
            copy = long_script.disk.image().after_crash("kept")
            copy.names[path].view = copy.names[path].view[:length]
            assert loses_entries(copy, long_script.contents)


def test_segment_of_another_store_is_rejected(script):
    other = MemoryDisk()
    WriteAheadLog.open(other, "/data", "n1", new_store_id=42, segment_bytes=20000)
    copy = script.disk.image().after_crash("kept")
    copy.names[FIRST].view = bytearray(other.names[FIRST].view)
    with pytest.raises(CorruptLog, match="another store"):
        open_log(copy)


def test_segment_that_does_not_continue_the_one_before_it_is_rejected(long_script):
    """The segment belongs to the same store, but to a copy of the directory on which a node has also run."""
    other = Script(MemoryDisk())
    other.append([Batch(1, 1, 1, payload(9, 50))])
    other.append([Batch(2, 1, 1, payload(9, 4000))])
    copy = long_script.disk.image().after_crash("kept")
    copy.names[SECOND].view = bytearray(other.disk.names[SECOND].view)
    with pytest.raises(CorruptLog):
        open_log(copy)
    block = bytes(copy.names[SECOND].view[: layout.HEADER_BYTES])
    header = layout.decode_header(bytes(long_script.disk.names[SECOND].view[: layout.HEADER_BYTES]))
    assert header is not None and layout.decode_header(block) is not None
    for wrong in (
        header._replace(seed=header.seed ^ 1),
        header._replace(hard_state=HardState(9, None)),
    ):
        with pytest.raises(CorruptLog, match=facts(f"{SECOND} ... byte 0 ... does not follow")):
            open_log(damaged(long_script.disk, SECOND, 0, layout.encode_header(wrong)))


def test_inconsistent_record_with_valid_checksums_is_rejected(script):
    """The checksums are right, so the record was written like this, by a bug or by a newer version."""
    tail = script.log._tail
    gap = layout.Encoder(tail.crc, tail.end, 0, tail.identity)
    gap.add_batch(Batch(7, 1, 1, b""))
    with pytest.raises(CorruptLog, match=f"byte {tail.end}.*first=7, count=1, last=5"):
        open_log(damaged(script.disk, FIRST, tail.end, b"".join(gap.parts)))


def test_record_of_an_unknown_kind_is_rejected_as_a_newer_version(script, monkeypatch):
    tail = script.log._tail
    newer = layout.Encoder(tail.crc, tail.end, 0, tail.identity)
    monkeypatch.setattr(layout, "Kind", SimpleNamespace(HARD_STATE=77))
    newer.add_hard_state(HardState(1, None))
    monkeypatch.undo()
    with pytest.raises(UnsupportedVersion, match="unknown kind 77"):
        open_log(damaged(script.disk, FIRST, tail.end, b"".join(newer.parts)))


@pytest.mark.slow
def test_a_missing_or_damaged_meta_file_is_written_again(long_script):
    original = bytes(long_script.disk.names["/data/meta"].view)
    disks = [flipped(long_script.disk, "/data/meta", offset) for offset in range(len(original) - 1)]
    for text in (None, b"", b"[1]", b"null", b'{"format": 1}'):
        disks.append(long_script.disk.image().after_crash("kept"))
        disks[-1].unlink("/data/meta")
        if text is not None:
            disks[-1].write(disks[-1].create("/data/meta"), 0, [text])
    for disk in disks:
        assert contents_of(open_log(disk)) == long_script.contents
        assert disk.names["/data/meta"].durable == original


def test_without_meta_and_headers_the_log_is_rejected(script):
    disk = flipped(script.disk, FIRST, 20)
    disk.unlink("/data/meta")
    with pytest.raises(CorruptLog, match="meta: corrupt"):
        open_log(disk)


def test_an_unknown_version_raises_a_clear_error(script):
    meta = json.loads(bytes(script.disk.names["/data/meta"].view))
    del meta["crc32"]
    copy = script.disk.image().after_crash("kept")
    save_document(copy, "/data/meta", {**meta, "format": 7})
    with pytest.raises(UnsupportedVersion, match="meta: format version 7"):
        open_log(copy)


def test_read_detects_corruption_after_startup(long_script):
    log = long_script.log
    for index, path in ((2, FIRST), (6, SECOND)):
        place = log._index.place(log._index.position_of(index))
        view = long_script.disk.names[path].view
        view[place.offset + 60] ^= 1
        with pytest.raises(CorruptLog, match=f"{path}: corrupt at byte {place.offset}"):
            log.read(index, 1000)
        view[place.offset + 60] ^= 1
        assert log.read(index, 1000)
