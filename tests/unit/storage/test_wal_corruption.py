"""Corruption of durable data raises a clear error. Only an unsynced tail is truncated (cut-only-torn-tails)."""

import json
import struct
from types import SimpleNamespace

import pytest

from tests.unit.memory_disk import MemoryDisk
from tests.unit.storage.wal_model import SEGMENT_BYTES, Script, contents_of, damaged, open_log, payload
from tests.wording import facts
from zraft.storage import Batch, CorruptLog, HardState, UnsupportedVersion, WriteAheadLog
from zraft.storage.log import format as layout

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


def is_rejected(disk, contents):
    """Return whether opening the log fails. If it succeeds, assert that the contents are intact."""
    try:
        log = open_log(disk)
    except CorruptLog as error:
        assert ".wal: corrupt at byte" in str(error)
        assert "add it again" in str(error)
        assert not disk.handles
        return True
    assert contents_of(log) == contents
    return False


@pytest.mark.slow
def test_every_flipped_byte_of_a_synced_record_is_rejected(script):
    end = script.log._tail.end
    rejected = [
        offset for offset in range(8192, end) if is_rejected(flipped(script.disk, FIRST, offset), script.contents)
    ]
    assert len(rejected) > (end - 8192) * 0.9  # the rest is padding


@pytest.mark.slow
def test_every_flipped_byte_of_the_header_is_rejected(script):
    for offset in range(4096):
        with pytest.raises((CorruptLog, UnsupportedVersion)):
            open_log(flipped(script.disk, FIRST, offset))


@pytest.mark.slow
def test_corrupt_end_marker_is_harmless(script):
    end = script.log._tail.end
    for offset in (*range(4096, 8192, 5), *range(end, end + layout.MARK_BYTES)):
        assert not is_rejected(flipped(script.disk, FIRST, offset), script.contents)


def unmarked(script):
    """Return the disk after a power failure that lost the end marker, which is not synced."""
    end = script.log._tail.end
    assert any(script.disk.names[FIRST].view[end:])
    return damaged(script.disk, FIRST, end, bytes(layout.MARK_BYTES))


def test_without_the_end_marker_later_records_reveal_corruption(script):
    disk = unmarked(script)
    last = script.log._index.place(3).offset
    rejected = [offset for offset in range(8192, last) if is_rejected(flipped(disk, FIRST, offset), script.contents)]
    assert len(rejected) > (last - 8192) * 0.9


def test_without_the_end_marker_a_corrupt_last_batch_is_treated_as_torn(script):
    """Until the next append, nothing on disk shows that the batch was durable."""
    log = open_log(flipped(unmarked(script), FIRST, script.log._tail.end - 20))
    assert log.last_index == 4


def test_torn_append_over_the_end_marker_still_reveals_corruption(script):
    """The first sector of the append was written. It has the record header that took the place of the end marker."""
    before, end = script.contents, script.log._tail.end
    images = []
    script.disk.after = lambda: images.append(script.disk.image())
    script.append([Batch(6, 1, 1, payload(5, 1500))])
    torn = damaged(images[0].after_crash("kept"), FIRST, 8192 + 512, bytes(2000))
    assert not is_rejected(torn.image().after_crash("kept"), before)
    for offset in range(script.log._index.place(3).offset, end - 7):
        with pytest.raises(CorruptLog):
            open_log(flipped(torn, FIRST, offset))


def test_log_with_the_legacy_end_marker_opens(script):
    """The legacy layout has the marker at offset 4096 and no file size, and may leave no room after the records."""
    contents, end = script.contents, script.log._tail.end
    old = damaged(unmarked(script), FIRST, 4096, struct.pack("<QI", end, 0x1234_5678))
    header = layout.decode_header(bytes(old.names[FIRST].view[:4096]))
    assert header is not None and header.file_bytes == SEGMENT_BYTES
    old = damaged(old, FIRST, 0, layout.encode_header(header._replace(file_bytes=0)))
    full = old.image().after_crash("kept")
    del full.names[FIRST].view[end:]
    for disk in (old, full):
        log = open_log(disk)
        assert contents_of(log) == contents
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


def test_every_flipped_byte_before_the_last_segment_is_rejected(long_script):
    end = 8192 + 300
    rejected = [
        offset
        for offset in range(8192, end)
        if is_rejected(flipped(long_script.disk, FIRST, offset), long_script.contents)
    ]
    assert len(rejected) > 200
    with pytest.raises(CorruptLog, match=facts(f"{FIRST} ... byte 8192 ... durable")):
        open_log(flipped(long_script.disk, FIRST, 8192 + 40))


def test_missing_segments_are_rejected(long_script):
    long_script.append([Batch(7, 1, 2, payload(6, 4000))])
    for missing, named in (([SECOND], SECOND), ([FIRST, SECOND, THIRD], FIRST)):
        copy = long_script.disk.image().after_crash("kept")
        for path in missing:
            copy.unlink(path)
        with pytest.raises(CorruptLog, match=f"{named}.*missing"):
            open_log(copy)


def test_truncated_segment_is_rejected(long_script):
    for path in (FIRST, SECOND):
        for length in (0, 100, 5000, 8192, 8300, *([SEGMENT_BYTES - 8] if path == SECOND else [])):
            copy = long_script.disk.image().after_crash("kept")
            copy.names[path].view = copy.names[path].view[:length]
            with pytest.raises(CorruptLog):
                open_log(copy)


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
        header._replace(number=3),
        header._replace(hard_state=HardState(9, None)),
    ):
        with pytest.raises(CorruptLog, match=facts(f"{SECOND} ... byte 0 ... continue")):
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


def test_missing_or_damaged_meta_is_rejected(script):
    copy = script.disk.image().after_crash("kept")
    copy.unlink("/data/meta")
    with pytest.raises(CorruptLog, match="meta: corrupt.*missing"):
        open_log(copy)
    length = len(script.disk.names["/data/meta"].view)
    for offset in range(length - 1):
        with pytest.raises((CorruptLog, UnsupportedVersion)):
            open_log(flipped(script.disk, "/data/meta", offset))
    for text in (b"", b"[1]", b"null", b'{"format": 1}'):
        copy = script.disk.image().after_crash("kept")
        copy.names["/data/meta"].view = bytearray(text)
        with pytest.raises(CorruptLog, match="meta: corrupt"):
            open_log(copy)


def test_unknown_versions_raise_a_clear_error(script):
    with pytest.raises(UnsupportedVersion, match=r"0001\.wal: format version 2"):
        open_log(damaged(script.disk, FIRST, 8, b"\x02"))
    meta = json.loads(bytes(script.disk.names["/data/meta"].view))
    copy = script.disk.image().after_crash("kept")
    copy.names["/data/meta"].view = bytearray(json.dumps({**meta, "format": 7}).encode())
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
