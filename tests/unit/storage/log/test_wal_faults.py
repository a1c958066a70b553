"""Disk errors: a full disk is retryable, and any other failure disables the log (failed-sync-stops-the-node)."""

import errno
import os

import pytest

from tests.unit.memory_disk import NOT_READS, MemoryDisk, each_failure
from tests.unit.storage.wal_model import STEPS, Script, contents_of, open_log, payload
from zraft.errors import StorageError
from zraft.storage.errors import DiskFull, SyncFailed
from zraft.storage.log.format import Batch, HardState

FULL = OSError(errno.ENOSPC, os.strerror(errno.ENOSPC))
BROKEN = OSError(errno.EIO, os.strerror(errno.EIO))


@pytest.fixture
def disk():
    return MemoryDisk()


@pytest.mark.slow
def test_io_error_at_every_disk_operation():
    """After a failed operation every call raises without touching the disk, and nothing acknowledged is lost."""
    for disk, script in each_failure(Script, STEPS, BROKEN, least=70, only=NOT_READS):
        if script is None:
            continue
        operations = len(disk.operations)
        for call in (
            lambda log: log.append([Batch(1, 1, 9, b"")], None),
            lambda log: log.append([], HardState(9, None)),
            lambda log: log.append([], None),
            lambda log: log.read(1, 100),
            lambda log: log.prepare_ahead(),
            lambda log: log.prepare_overdue(),
            lambda log: log.set_cluster_id(77),
        ):
            with pytest.raises(SyncFailed):
                call(script.log)
        assert len(disk.operations) == operations
        script.log.close()
        assert not disk.handles
        found = contents_of(open_log(disk.image().after_crash("lost")))
        assert found in script.allowed


def test_a_read_error_that_is_not_damage_disables_the_log(disk):
    script = Script(disk)
    script.append([Batch(1, 1, 1, b"x")])
    disk.fail("read", OSError(errno.ESTALE, "stale file handle"), ".wal")
    with pytest.raises(SyncFailed, match="reading /data failed"):
        script.log.read(1, 100)
    disk.heal()
    with pytest.raises(SyncFailed, match="reading /data failed"):
        script.log.append([], HardState(1, None))


def test_reopening_after_a_failed_sync_rewrites_the_unsynced_data(disk):
    """After a failed fsync the page cache has data that the disk does not have, and the next fsync succeeds.

    After a restart without a reboot, the log may report only data that it has made durable itself.
    """
    script = Script(disk)
    script.append([Batch(1, 1, 1, payload(1, 700))])
    disk.fail("sync", BROKEN, ".wal")
    with pytest.raises(SyncFailed):
        script.append([Batch(2, 1, 1, payload(2, 700)), Batch(3, 1, 1, payload(3, 700))])
    script.log.close()
    disk.heal()
    announced = contents_of(open_log(disk))
    assert len(announced.entries) == 3
    assert contents_of(open_log(disk.image().after_crash("lost"))) == announced


@pytest.mark.parametrize("error", [BROKEN, FULL])
def test_failed_sync_is_not_retried(disk, error):
    script = Script(disk)
    disk.operations.clear()
    disk.fail("sync", error, ".wal")
    with pytest.raises(SyncFailed, match=r"syncing /data/0000000000000001\.wal failed"):
        script.append([Batch(1, 1, 1, b"")])
    with pytest.raises(SyncFailed):
        script.append([Batch(1, 1, 1, b"")])
    assert disk.operations[-1] == "sync 0000000000000001.wal" and disk.syncs == 1
    assert script.log.last_index == 0


@pytest.mark.thorough
def test_retry_succeeds_after_a_full_disk_at_every_write():
    """Some bytes are written before ENOSPC. The call has no effect, and the same call succeeds later."""
    position = 0
    full_disks = 0
    while True:
        disk = MemoryDisk()
        script = Script(disk)
        with disk.failing(position, FULL, only=["write", "create", "rename"]) as hit:
            for step in STEPS:
                try:
                    step(script)
                except DiskFull as error:
                    assert "free some space" in str(error)
                    if step is not Script.reopen:
                        assert contents_of(script.log) == script.contents
                    full_disks += 1
                    step(script)
                except StorageError:
                    break
            else:
                check_untouched(script)
        if not hit:
            break
        position += 1
    assert full_disks > 15


def check_untouched(script):
    assert contents_of(script.log) == script.contents
    for mode in ("lost", "kept"):
        assert contents_of(open_log(script.disk.image().after_crash(mode))) == script.contents


def test_partial_write_on_a_full_disk_never_reappears(disk):
    """An append fails after writing two batches, and only the first is retried. The second must not be recovered."""
    script = Script(disk)
    first, second, third = Batch(1, 1, 1, b"a" * 100), Batch(2, 1, 1, b"b" * 100), Batch(3, 1, 1, b"c" * 300)
    disk.fail("write", FULL, ".wal")
    with pytest.raises(DiskFull):
        script.log.append([first, second, third], None)
    disk.heal()
    script.append([first])
    assert contents_of(open_log(disk.image().after_crash("kept"))) == script.contents
    assert len(script.contents.entries) == 1


def test_partial_write_at_the_end_of_a_sealed_segment_is_ignored(disk):
    script = Script(disk)
    disk.fail("write", FULL, ".wal")
    with pytest.raises(DiskFull):
        script.log.append([Batch(1, 1, 1, b"a" * 100), Batch(2, 1, 1, b"b" * 300)], None)
    disk.heal()
    script.append([Batch(1, 1, 2, b"c" * 5000)])
    assert sorted(name for name in disk.names if name.endswith(".wal"))[-1].endswith("2.wal")
    assert contents_of(open_log(disk.image().after_crash("kept"))) == script.contents


@pytest.mark.parametrize("operation", ["create", "write", "sync"])
def test_full_disk_during_preallocation_does_not_fail_appends_that_fit(disk, operation):
    script = Script(disk)
    disk.fail(operation, FULL, "spare")
    for index in range(1, 10):
        script.append([Batch(index, 1, 1, payload(index, 350))])
        script.log.prepare_ahead()
    with pytest.raises(DiskFull):
        script.append([Batch(10, 1, 1, payload(10, 1000))])
    script.append([Batch(10, 1, 1, b"small")])
    disk.heal()
    disk.operations.clear()
    script.append([Batch(11, 1, 1, payload(11, 1000))])
    assert ("create spare" in disk.operations) == (operation != "write"), "a file whose sync failed is not reused"
    assert contents_of(open_log(disk.image().after_crash("lost"))) == script.contents


def test_preallocation_resumes_where_the_disk_became_full(disk):
    log = open_log(disk, segment_bytes=1 << 20)
    log.append([Batch(1, 1, 1, bytes(900_000))], None)

    def before(operation, path):
        if operation == "write" and len(disk.names[path].view) >= 3 * 256 * 1024:
            raise FULL

    disk.before = before
    log.prepare_overdue()
    disk.heal()
    disk.operations.clear()
    log.prepare_overdue()
    assert disk.operations == ["write spare", "sync spare"]


def test_full_disk_at_the_end_marker_does_not_fail_the_append(disk):
    script = Script(disk)
    writes = 0

    def before(operation, path):
        nonlocal writes
        writes += operation == "write" and path.endswith(".wal")
        if operation == "write" and writes == 2:
            raise FULL

    disk.before = before
    script.append([Batch(1, 1, 1, b"x")])
    disk.heal()
    assert contents_of(open_log(disk.image().after_crash("kept"))) == script.contents


def test_set_cluster_id_can_be_retried_after_a_full_disk(disk):
    script = Script(disk)
    disk.fail("write", FULL, "meta.unfinished")
    with pytest.raises(DiskFull):
        script.log.set_cluster_id(5)
    assert script.log.cluster_id == 0
    disk.heal()
    script.log.set_cluster_id(5)
    assert open_log(disk.image().after_crash("lost")).cluster_id == 5


def test_first_open_can_be_retried_after_a_full_disk(disk):
    disk.fail("write", FULL, "spare")
    with pytest.raises(DiskFull, match="free some space"):
        open_log(disk)
    assert not disk.handles
    disk.heal()
    assert open_log(disk).hard_state is None


def test_io_error_at_every_operation_of_recovery(disk):
    script = Script(disk)
    script.append([Batch(1, 1, 1, b"x" * 3000)], HardState(1, "n1"))
    script.append([Batch(2, 1, 1, b"x" * 3000)])
    script.log.close()
    position = 0
    while True:
        copy = disk.image().after_crash("kept")
        with copy.failing(position, BROKEN, NOT_READS) as hit:
            try:
                open_log(copy)
            except StorageError as error:
                assert BROKEN.strerror in str(error)
        if not hit:
            break
        assert not copy.handles
        assert contents_of(open_log(copy)) == script.contents
        position += 1
    assert position > 10
