"""Crashes after every disk operation: completed appends survive, and overwritten data never reappears."""

import pytest

from tests.sampling import sampled
from tests.unit.memory_disk import CRASH_MODES, Killed, MemoryDisk, each_failure
from tests.unit.storage.wal_model import STEPS, STORE_ID, Contents, Script, contents_of, open_log, run_steps
from zraft.storage.errors import SyncFailed
from zraft.storage.log.format import BATCH_BODY_BYTES, DATA_START, RECORD_HEADER_BYTES, Batch, HardState

pytestmark = pytest.mark.slow

SECTOR_BYTES = 512  # a crash keeps or loses each sector independently


@pytest.fixture(scope="module")
def moments():
    found = run_steps(Script(MemoryDisk(), record=True)).moments
    assert len(found) > 80
    return found


def check_survivor(disk, contents, cluster_ids):
    """Check that the log recovers allowed, durable contents, and that a new append survives the next crash."""
    log = open_log(disk)
    found = contents_of(log)
    assert found in contents
    assert log.cluster_id in cluster_ids
    assert log.store_id == STORE_ID
    assert contents_of(open_log(disk.image().after_crash("lost"))) == found
    batch = Batch(max(log.first_index, log.last_index), 2, 9, b"after")
    log.append([batch], HardState(9, "n9"))
    last = open_log(disk.image().after_crash("lost"))
    assert contents_of(last) == found.with_batch(batch).with_hard_state(HardState(9, "n9"))
    return found


@pytest.mark.sample
@pytest.mark.parametrize("mode", sampled(CRASH_MODES, ["lost", "torn-0"]))
def test_crash_at_every_disk_operation(moments, mode):
    for moment in moments:
        check_survivor(moment.image.after_crash(mode), moment.contents, moment.cluster_ids)


@pytest.mark.sample(1)
@pytest.mark.thorough
@pytest.mark.parametrize("mode", ["lost", "kept", "torn-1", "torn-2"])
def test_crash_at_every_disk_operation_of_the_recovery_from_a_crash(moments, mode):
    for moment in moments:
        disk = moment.image.after_crash("torn-3")
        images = []
        disk.after = lambda disk=disk, images=images: images.append(disk.image())
        open_log(disk)
        for image in images:
            check_survivor(image.after_crash(mode), moment.contents, moment.cluster_ids)


@pytest.mark.thorough
def test_both_outcomes_of_a_crash_in_an_append_occur(moments):
    """The tests above would prove nothing if the disk model never lost data, or never kept any."""
    outcomes = set()
    for moment in moments:
        if len(moment.contents) > 2:
            for mode in CRASH_MODES:
                found = contents_of(open_log(moment.image.after_crash(mode)))
                outcomes.add((mode, moment.contents.index(found)))
    assert ("lost", 0) in outcomes
    assert ("kept", 3) in outcomes
    assert any(mode.startswith("torn") and position in (1, 2) for mode, position in outcomes)


@pytest.mark.thorough
def test_log_reopens_after_a_kill_at_every_disk_operation():

    for disk, script in each_failure(Script, STEPS, Killed(), least=80):
        allowed = [Contents()] if script is None else script.allowed
        if script is not None:
            with pytest.raises(SyncFailed):
                script.log.append([], HardState(9, None))
            script.log.close()
            script.log.close()
        assert not disk.handles, f"handles leak after a kill at {disk.operations[-1]}"
        check_survivor(disk, allowed, {0} if script is None else script.cluster_ids)


def test_an_overwritten_tail_never_comes_back():
    """The rest of a torn append must stay invalid, even if its lost first record is written again
    (cut-only-torn-tails)."""
    disk = MemoryDisk()
    script = Script(disk)
    # The first record fills exactly one sector, so a crash can lose it and keep the second record intact.
    payload = b"a" * (SECTOR_BYTES - RECORD_HEADER_BYTES - BATCH_BODY_BYTES)
    second_start = DATA_START + SECTOR_BYTES
    first, second = Batch(1, 1, 1, payload), Batch(2, 1, 1, b"b" * 100)
    images = []
    disk.after = lambda: images.append(disk.image())
    script.append([first, second])
    written = images[0].after_crash("kept")
    path = next(name for name in written.names if name.endswith(".wal"))
    inode = written.names[path]
    assert bytes(inode.view[second_start:]).startswith(b"zRec"), "the second record starts the next sector"
    torn = bytearray(inode.durable)
    torn[DATA_START:second_start] = bytes(SECTOR_BYTES)
    inode.durable = bytes(torn)
    inode.view = torn
    log = open_log(written)
    assert log.last_index == 0
    log.append([first], None)
    log = open_log(written.image().after_crash("kept"))
    assert contents_of(log) == Contents().with_batch(first)
