"""The rare cases of opening a log: what it rewrites, and which inconsistencies it rejects at which byte."""

import errno
import re
import struct

import pytest

from tests.unit.memory_disk import MemoryDisk
from tests.unit.storage.wal_model import SEGMENT_BYTES, STORE_ID, Script, contents_of, damaged, open_log, payload
from zraft.errors import StorageError
from zraft.storage.errors import CorruptLog, DirectoryInUse, WrongNode
from zraft.storage.log import format as layout
from zraft.storage.log.format import Batch, HardState
from zraft.storage.log.wal import WriteAheadLog

FIRST, SECOND, THIRD = (f"/data/{number:016d}.wal" for number in (1, 2, 3))


def log_with(*sizes):
    script = Script(MemoryDisk())
    script.set_cluster_id(77)
    for index, size in enumerate(sizes, 1):
        script.append([Batch(index, 1, 1, payload(index, size))])
    return script


def copy_of(script):
    return script.disk.image().after_crash("kept")


def with_header(disk, path, **fields):
    header = layout.decode_header(bytes(disk.names[path].view[: layout.HEADER_BYTES]))
    return damaged(disk, path, 0, layout.encode_header(header._replace(**fields)))


def rejection(disk):
    with pytest.raises(CorruptLog) as raised:
        open_log(disk)
    assert not disk.handles
    return str(raised.value)


def writes_of_opening(disk):
    """Return (offset, length) of each write to the first segment."""
    writes, write = [], disk.write

    def recording(handle, offset, parts):
        if disk.handles[handle].path == FIRST:
            writes.append((offset, sum(map(len, parts))))
        write(handle, offset, parts)

    disk.write = recording
    open_log(disk)
    return writes


@pytest.mark.parametrize("leftover", [b"", b"\x01" * 7, b"\xff" * 101])
def test_only_the_last_append_and_a_torn_tail_are_rewritten(leftover):
    start, script = log_with(100, 200).log._tail.end, log_with(100, 200, 300)
    end = script.log._tail.end
    [checkpoint] = writes_of_opening(copy_of(script))
    assert checkpoint[0] == layout.CHECKPOINT_START
    torn = damaged(damaged(script.disk, FIRST, end, leftover), FIRST, layout.CHECKPOINT_START, bytes(8))
    assert writes_of_opening(torn) == [(start, end - start + len(leftover)), checkpoint]


def test_only_a_full_disk_may_prevent_the_checkpoint():
    script = log_with(100)
    full, broken = copy_of(script), copy_of(script)
    full.fail("write", OSError(errno.ENOSPC, "full"), ".wal")
    assert contents_of(open_log(full)) == script.contents
    broken.fail("write", OSError(errno.EIO, "broken"), ".wal")
    with pytest.raises(StorageError):
        open_log(broken)


@pytest.mark.parametrize("fields", [{"store_id": 1}, {"store_id": 2**62}, {"cluster_id": 1}, {"cluster_id": 78}])
@pytest.mark.parametrize("path", [FIRST, SECOND])
def test_a_segment_with_another_store_or_cluster_id_is_rejected(fields, path):
    assert f"{path}: corrupt at byte 0:" in rejection(with_header(log_with(3000, 3000).disk, path, **fields))


@pytest.mark.parametrize("fields", [{"number": 0}, {"number": 2}, {"previous_end": 1}, {"seed": 0}])
def test_the_first_segment_must_start_the_log(fields):
    assert f"{FIRST}: corrupt at byte 0:" in rejection(with_header(log_with(100).disk, FIRST, **fields))


def test_a_missing_last_segment_is_reported_at_byte_0():
    disk = copy_of(log_with(3000, 3000, 3000))
    disk.unlink(THIRD)
    assert f"{THIRD}: corrupt at byte 0:" in rejection(disk)


def test_a_last_segment_that_has_grown_is_accepted():
    script = log_with(100)
    assert contents_of(open_log(damaged(script.disk, FIRST, SEGMENT_BYTES, bytes(4096)))) == script.contents


@pytest.mark.parametrize("ahead", [0, 8])
def test_a_record_cannot_claim_that_later_bytes_were_durable(ahead):
    script = log_with(100)
    tail = script.log._tail
    encoder = layout.Encoder(tail.crc, tail.end + ahead, 0, tail.identity)
    encoder.add_hard_state(HardState(5, None))
    disk = damaged(script.disk, FIRST, tail.end, b"".join(encoder.parts))
    if ahead:
        assert f"corrupt at byte {tail.end}:" in rejection(disk)
    else:
        assert open_log(disk).hard_state == HardState(5, None)


@pytest.mark.parametrize("error", [struct.error, ValueError, OverflowError])
def test_a_record_with_invalid_fields_is_corruption(monkeypatch, error):
    def fail(*_):
        raise error

    disk = copy_of(log_with(100))
    monkeypatch.setattr(layout, "batch_fields", fail)
    assert f"corrupt at byte {layout.DATA_START}:" in rejection(disk)


def test_a_complete_log_must_start_with_entry_1():
    script = log_with()
    tail = script.log._tail
    encoder = layout.Encoder(tail.crc, tail.end, 0, tail.identity)
    encoder.add_batch(Batch(5, 1, 1, b""))
    assert "first=5" in rejection(damaged(script.disk, FIRST, tail.end, b"".join(encoder.parts)))


def test_only_an_empty_first_segment_is_replaced_if_meta_is_missing():
    def reopened(script):
        disk = copy_of(script)
        disk.unlink("/data/meta")
        return WriteAheadLog.open(disk, "/data", "n1", new_store_id=5, segment_bytes=SEGMENT_BYTES)

    assert reopened(log_with()).store_id == 5
    assert reopened(log_with(100)).store_id == STORE_ID


@pytest.mark.parametrize("node_id", ["n0", "n2"])
def test_another_node_cannot_open_the_log(node_id):
    with pytest.raises(WrongNode):
        open_log(copy_of(log_with()), node_id)


@pytest.mark.parametrize(("content", "pids"), [(b"4711\n", ["4711"]), (b"12\xff", [])])
def test_the_holder_of_the_lock_is_named_if_it_is_known(content, pids):
    disk = log_with().disk
    disk.names["/data/lock"].view = bytearray(content)
    with pytest.raises(DirectoryInUse) as raised:
        open_log(disk)
    assert re.findall(r"\d+", str(raised.value)) == pids
