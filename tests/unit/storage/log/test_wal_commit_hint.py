"""The commit hint costs no sync, and its loss costs nothing else (hint-is-committed)."""

import errno

import pytest

from tests.unit.memory_disk import MemoryDisk
from tests.unit.storage.wal_model import DIRECTORY, SEGMENT_BYTES, STORE_ID, contents_of, damaged, open_log
from zraft.storage.log import format as layout
from zraft.storage.log.format import CHECKPOINT_START, Batch, HardState
from zraft.storage.log.segment import segment_path

FIRST = segment_path(DIRECTORY, 1)
IDENTITY = layout.identity_of(STORE_ID, 1)


@pytest.fixture
def disk():
    return MemoryDisk()


@pytest.fixture
def log(disk):
    log = open_log(disk)
    log.append([Batch(1, 3, 1, b"abc")], HardState(1, "n1"))
    log.save_commit_hint(2, 1)
    return log


def hint_after_crash(disk, unsynced):
    return open_log(disk.image().after_crash(unsynced)).commit_hint


def checkpoint_without_hint(disk):
    checkpoint = layout.decode_checkpoint(bytes(disk.names[FIRST].view[CHECKPOINT_START:]), IDENTITY)
    return layout.encode_checkpoint(checkpoint._replace(commit_hint=None), IDENTITY)


def test_it_survives_a_kill_and_becomes_durable_with_the_next_append(disk, log):
    assert (hint_after_crash(disk, "kept"), hint_after_crash(disk, "lost")) == ((2, 1), None)
    log.append([], HardState(2, None))
    assert hint_after_crash(disk, "lost") == (2, 1)


def test_it_survives_new_segments_and_repeated_opening(disk, log):
    log.append([Batch(4, 1, 1, bytes(SEGMENT_BYTES))], None)
    assert segment_path(DIRECTORY, 2) in disk.names
    assert hint_after_crash(disk, "lost") == (2, 1)
    log.close()
    open_log(disk).close()
    assert open_log(disk).commit_hint == (2, 1)


def test_a_torn_hint_is_dropped_and_is_no_damage(disk, log):
    start = CHECKPOINT_START + len(checkpoint_without_hint(disk))
    for offset in range(start, start + 20):
        reopened = open_log(damaged(disk, FIRST, offset, bytes([disk.names[FIRST].view[offset] ^ 1])))
        assert (reopened.commit_hint, reopened.damage, reopened.rewritten) == (None, "", [])
        assert contents_of(reopened) == contents_of(log)


def test_an_append_by_a_version_without_hints_invalidates_it(disk, log):
    old_block = bytes(disk.names[FIRST].view[CHECKPOINT_START : layout.DATA_START])
    log.append([Batch(4, 1, 1, b"d")], None)
    checkpoint = checkpoint_without_hint(disk)
    reopened = open_log(damaged(disk, FIRST, CHECKPOINT_START, checkpoint + old_block[len(checkpoint) :]))
    assert (reopened.commit_hint, reopened.last_index, reopened.rewritten) == (None, 4, [])


def test_a_full_disk_only_delays_it(disk, log):
    disk.fail("write", OSError(errno.ENOSPC, "no space"), ".wal")
    log.save_commit_hint(3, 1)
    disk.heal()
    assert hint_after_crash(disk, "kept") == (2, 1)
    log.append([Batch(4, 1, 1, b"d")], None)
    assert hint_after_crash(disk, "kept") == (3, 1)
