"""The simulated disk: only a completed sync makes data durable, and a crash can come before its completion."""

from collections import Counter
from contextlib import nullcontext
from random import Random

import pytest

from zraft.sim.disk import SimDisk
from zraft.sim.scheduler import Scheduler

PATH = "/n1/0000000000000001.wal"


def make(seed=0):
    scheduler = Scheduler()
    return scheduler, SimDisk(scheduler, Random(seed), 1_000, Counter())


def wait(scheduler, disk):
    """Wait until the disk operations have completed."""
    scheduler.run_until(scheduler.now_us + disk.elapsed_us)
    disk.elapsed_us = 0


def stored(disk):
    handle = disk.open(PATH)
    data = disk.read(handle, 0, 10_000)
    disk.close(handle)
    return data


def durable_file(scheduler, disk):
    handle = disk.create(PATH)
    disk.write(handle, 0, [b"old"])
    disk.sync(handle)
    disk.sync_directory("/n1")
    wait(scheduler, disk)
    return handle


def left_by_power_failures(use, data=b"new"):
    """Overwrite a file with `data`, call `use`, and return the contents that a power failure may then leave."""
    found = set()
    for seed in range(40):
        scheduler, disk = make(seed)
        handle = durable_file(scheduler, disk)
        disk.write(handle, 0, [data])
        use(scheduler, disk, handle)
        disk.crash(power=True)
        found.add(stored(disk))
    return found


def test_a_completed_sync_survives_a_power_failure():
    def sync(scheduler, disk, handle):
        disk.sync(handle)
        wait(scheduler, disk)

    assert left_by_power_failures(sync) == {b"new"}


def test_a_sync_that_had_not_completed_may_be_lost_or_kept():
    def begin_sync(scheduler, disk, handle):
        disk.sync(handle)
        scheduler.run_until(scheduler.now_us + disk.elapsed_us - 1)

    assert left_by_power_failures(begin_sync) == {b"old", b"new"}


def test_writes_issued_after_the_crash_are_undone():
    scheduler, disk = make()
    handle = durable_file(scheduler, disk)
    disk.elapsed_us = 500
    disk.write(handle, 0, [b"new"])
    scheduler.run_until(scheduler.now_us + 499)
    disk.crash(power=False)
    assert stored(disk) == b"old"


def test_unsynced_write_survives_a_process_crash_but_maybe_not_a_power_failure():
    def end_process(scheduler, disk, handle):
        wait(scheduler, disk)
        disk.crash(power=False)
        assert stored(disk) == b"new"

    assert left_by_power_failures(end_process) == {b"old", b"new"}


def test_a_name_is_lost_without_a_directory_sync():
    found = set()
    for seed in range(40):
        scheduler, disk = make(seed)
        handle = disk.create(PATH)
        disk.sync(handle)
        wait(scheduler, disk)
        disk.crash(power=True)
        found.update(disk.list_directory("/n1") or ["none"])
    assert found == {"none", "0000000000000001.wal"}


def test_power_failure_can_tear_a_write():
    found = left_by_power_failures(lambda scheduler, disk, handle: wait(scheduler, disk), b"x" * 2048)
    assert any(len({data[start : start + 512] == b"x" * 512 for start in range(0, 2048, 512)}) == 2 for data in found)


def test_retrying_a_failed_sync_does_not_persist_the_data():
    """As on Linux (Rebello et al. 2020), the second sync succeeds, but the data is not on the disk."""

    def sync_again(scheduler, disk, handle):
        disk.failing_syncs = 1
        with pytest.raises(OSError):
            disk.sync(handle)
        disk.sync(handle)
        wait(scheduler, disk)

    assert b"old" in left_by_power_failures(sync_again)


def test_full_disk_fails_after_a_partial_write():
    scheduler, disk = make()
    handle = durable_file(scheduler, disk)
    disk.full_until_us = scheduler.now_us + 1_000_000
    disk.full_for_overwrites = True
    with pytest.raises(OSError):
        disk.write(handle, 0, [b"NEW"])
    assert stored(disk) == b"NEd"


def test_sync_completes_only_after_the_stall():
    scheduler, disk = make()
    handle = durable_file(scheduler, disk)
    disk.stalled_until_us = scheduler.now_us + 5_000_000
    disk.sync(handle)
    assert disk.elapsed_us >= 5_000_000


def test_a_second_lock_is_refused_until_a_crash():
    _, disk = make()
    disk.lock("/n1/lock")
    with pytest.raises(BlockingIOError):
        disk.lock("/n1/lock")
    disk.crash(power=False)
    disk.lock("/n1/lock")


@pytest.mark.parametrize("contents", [b"damaged", None])
def test_damage_survives_a_power_failure(contents):
    scheduler, disk = make(0)
    disk.write(durable_file(scheduler, disk), 0, [b"an unsynced write"])
    wait(scheduler, disk)
    [path] = disk._names
    disk.damage(path, contents)
    disk.crash(power=True)
    assert disk.contents(path) == contents


@pytest.mark.parametrize("is_copy_on_write", [False, True])
def test_a_volume_is_full_until_something_is_removed(is_copy_on_write):
    scheduler, disk = make()
    handle = durable_file(scheduler, disk)
    disk.capacity_bytes, disk.other_bytes, disk.full_for_overwrites = 20, 10, is_copy_on_write
    with pytest.raises(OSError, match="no space"):
        disk.write(handle, 3, [b"0123456789"])
    assert stored(disk) == b"old0123456" and disk.free_bytes("") == 0
    with pytest.raises(OSError, match="no space") if is_copy_on_write else nullcontext():
        disk.write(handle, 0, [b"new"])
    assert stored(disk).startswith(b"old" if is_copy_on_write else b"new")
    disk.unlink(PATH)
    assert disk.free_bytes("") == 0, "the file is still open"
    disk.close(handle)
    assert disk.free_bytes("") == 10
