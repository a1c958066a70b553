"""The production log on a slow, full or failing disk."""

import errno
from random import Random

import pytest

from zraft.node.faults.disk import POLL_MS, FaultyDisk
from zraft.node.faults.state import Faults
from zraft.storage.errors import DiskFull, SyncFailed
from zraft.storage.log.format import Batch
from zraft.storage.log.wal import WriteAheadLog


class Scene:
    """A faulty disk that records its sleeps and calls `during_sleep` instead of sleeping."""

    def __init__(self):
        self.faults = Faults()
        self.slept_ms = []
        self.during_sleep = lambda: None
        self.disk = FaultyDisk(self.faults, Random(1), self.sleep)

    def sleep(self, seconds):
        self.slept_ms.append(1000 * seconds)
        self.during_sleep()

    def rule(self, **rule):
        assert self.faults.set({"disk": rule}) == ""

    def open(self, directory):
        return WriteAheadLog.open(self.disk, str(directory), "n1", new_store_id=5, segment_bytes=64 * 1024)


def batch(index):
    return Batch(index, 1, 1, b"x" * 100)


@pytest.fixture
def scene():
    return Scene()


def test_slow_disk_delays_writes_and_syncs_but_not_reads(scene, tmp_path):
    handle = scene.disk.create(str(tmp_path / "f"))
    scene.rule(slow_ms=[50, 50])
    for operation in (
        lambda: scene.disk.write(handle, 0, [b"abc"]),
        lambda: scene.disk.sync(handle),
        lambda: scene.disk.sync_directory(str(tmp_path)),
    ):
        scene.slept_ms.clear()
        operation()
        assert scene.slept_ms == [20, 20, 10]
    scene.slept_ms.clear()
    assert scene.disk.read(handle, 0, 9) == b"abc" and scene.disk.size(handle) == 3
    assert scene.slept_ms == []
    scene.disk.close(handle)


def test_latency_is_random_within_the_range(scene, tmp_path):
    handle = scene.disk.create(str(tmp_path / "f"))
    scene.rule(slow_ms=[5, 15])
    for _ in range(50):
        scene.disk.sync(handle)
    assert all(5 <= ms <= 15 for ms in scene.slept_ms) and len(set(scene.slept_ms)) == 50
    scene.disk.close(handle)


def test_replacing_the_rule_interrupts_the_delay(scene, tmp_path):
    """Otherwise a disk with a delay of a minute could not be healed for a minute."""
    handle = scene.disk.create(str(tmp_path / "f"))
    scene.rule(slow_ms=[60_000, 60_000])
    scene.during_sleep = scene.rule
    scene.disk.sync(handle)
    assert scene.slept_ms == [POLL_MS]
    scene.disk.close(handle)


def test_full_disk_rejects_writes_until_healed(scene, tmp_path):
    log = scene.open(tmp_path)
    log.append([batch(1)], None)
    scene.rule(full=True)
    with pytest.raises(DiskFull, match="by an injected fault"):
        log.append([batch(2)], None)
    log.prepare_ahead()
    scene.rule()
    log.append([batch(2)], None)
    log.close()
    assert scene.open(tmp_path).last_index == 2


def test_a_log_is_opened_on_a_full_disk(scene, tmp_path):
    """The disk is still full when log_writer is restarted."""
    log = scene.open(tmp_path)
    log.append([batch(1)], None)
    log.close()
    scene.rule(full=True)
    log = scene.open(tmp_path)
    assert log.last_index == 1
    log.close()


def test_log_stays_failed_after_a_sync_fault_is_healed(scene, tmp_path):
    log = scene.open(tmp_path)
    scene.rule(fail_sync=True)
    with pytest.raises(SyncFailed, match="by an injected fault"):
        log.append([batch(1)], None)
    scene.rule()
    with pytest.raises(SyncFailed):
        log.append([batch(1)], None)
    log.close()
    with pytest.raises(OSError, match="injected") as caught:
        scene.rule(fail_sync=True)
        scene.disk.sync_directory(str(tmp_path))
    assert caught.value.errno == errno.EIO
