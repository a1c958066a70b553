"""The `WriteAheadLog` API, on a real disk where that matters."""

import os
import subprocess
import sys

import pytest

from tests.unit.memory_disk import MemoryDisk
from tests.unit.storage.wal_model import Script, open_log, payload
from tests.wording import facts
from zraft.errors import ImpossibleState, StorageError, ZraftError
from zraft.storage.disk import RealDisk
from zraft.storage.errors import DirectoryInUse, SyncFailed, WrongCluster, WrongNode
from zraft.storage.log.format import DATA_START, MAX_PAYLOAD_BYTES, Batch, HardState
from zraft.storage.log.wal import WriteAheadLog


def open_real(directory, node_id="n1", segment_bytes=64 * 1024):
    return WriteAheadLog.open(RealDisk(), str(directory), node_id, new_store_id=99, segment_bytes=segment_bytes)


@pytest.fixture
def disk():
    return MemoryDisk()


def test_fresh_store(tmp_path):
    log = open_real(tmp_path / "deep" / "data")
    assert log.hard_state is None
    assert (log.first_index, log.last_index, log.cluster_id, log.store_id) == (1, 0, 0, 99)
    assert log.read(1, 1000) == []
    assert log.term_runs() == []
    log.close()


def test_contents_survive_closing(tmp_path):
    log = open_real(tmp_path)
    log.set_cluster_id(2**64 - 1)
    batches = [Batch(1, 3, 2, b"three"), Batch(4, 1, 2**63, bytes(range(256)) * 500)]
    log.append(batches, HardState(2**63, "n\u00f6de"))
    log.append([], None)
    log.close()
    log = WriteAheadLog.open(RealDisk(), str(tmp_path), "n1", new_store_id=5)
    assert log.store_id == 99
    assert log.cluster_id == 2**64 - 1
    assert log.hard_state == HardState(2**63, "n\u00f6de")
    assert log.last_index == 4
    assert log.read(1, 10**6) == batches
    assert log.term_runs() == [(1, 2), (4, 2**63)]
    log.close()


def test_read_starts_at_the_containing_batch_and_respects_max_bytes():
    log = open_log(MemoryDisk(), segment_bytes=10**5)
    batches = [Batch(1, 5, 1, b"a" * 100), Batch(6, 5, 1, b"b" * 100), Batch(11, 5, 1, b"c" * 100)]
    log.append(batches, None)
    assert log.read(5, 100) == batches[:1]
    assert log.read(5, 199) == batches[:1]
    assert log.read(5, 200) == batches[:2]
    assert log.read(6, 0) == batches[1:2]
    assert log.read(15, 10**6) == batches[2:]
    assert log.read(16, 10**6) == []
    with pytest.raises(ImpossibleState, match="index=0"):
        log.read(0, 100)


@pytest.mark.parametrize(
    "batch",
    [Batch(3, 1, 1, b""), Batch(0, 1, 1, b""), Batch(2, 0, 1, b""), Batch(2, 1, 1, bytes(MAX_PAYLOAD_BYTES + 1))],
)
def test_impossible_batches_are_rejected_before_anything_is_written(disk, batch):
    log = open_log(disk)
    log.append([Batch(1, 1, 1, b"")], None)
    operations = len(disk.operations)
    with pytest.raises(ImpossibleState, match=r"\(.*=\d+"):
        log.append([batch], HardState(7, None))
    assert len(disk.operations) == operations
    log.append([Batch(2, 1, 1, b"")], None)
    assert log.hard_state is None


def test_append_is_one_write_one_sync_and_the_end_marker(disk):
    log = open_log(disk)
    disk.operations.clear()
    log.append([Batch(1, 2, 1, b"abc"), Batch(3, 2, 1, b"defg")], HardState(1, "n2"))
    assert [operation.split()[0] for operation in disk.operations if "wal" in operation] == ["write", "sync", "write"]


def test_segment_can_be_filled_to_its_last_byte():
    room = set()
    for length in range(3800, 4200, 8):
        disk = MemoryDisk()
        log = open_log(disk)
        log.append([Batch(1, 1, 1, bytes(length))], None)
        tail = log._tail
        assert len(disk.names[tail.path].view) == tail.capacity
        room.add((tail.number, tail.capacity - tail.end))
        log.close()
        log = open_log(disk)
        log.append([Batch(2, 1, 1, b"next")], None)
        log.close()
        assert open_log(disk).last_index == 2
    assert {(1, 0), (2, 0)} <= room


def test_oversized_append_gets_its_own_segment(tmp_path):
    log = open_real(tmp_path, segment_bytes=20_000)
    log.append([Batch(1, 1, 1, b"small")], None)
    log.append([Batch(2, 1, 1, bytes(MAX_PAYLOAD_BYTES))], None)
    log.append([Batch(3, 1, 1, b"small")], None)
    log.close()
    log = open_real(tmp_path, segment_bytes=20_000)
    assert [len(batch.payload) for batch in log.read(1, 10**8)] == [5, MAX_PAYLOAD_BYTES, 5]
    log.close()
    sizes = sorted(path.stat().st_size for path in tmp_path.glob("*.wal"))
    assert sizes[0] == sizes[1] == 20_000 < MAX_PAYLOAD_BYTES < sizes[2] < MAX_PAYLOAD_BYTES + 10_000


def test_prepared_spare_makes_a_new_segment_without_writing_zeros(disk):
    script = Script(disk)
    script.append([Batch(1, 1, 1, payload(1, 3000))])
    script.log.prepare_ahead()
    disk.operations.clear()
    script.append([Batch(2, 1, 1, payload(1, 3000))])
    assert disk.operations == [
        "write spare",
        "sync spare",
        "rename 0000000000000002.wal",
        "sync_directory data",
        "open 0000000000000001.wal",
        "write 0000000000000001.wal",
        "sync 0000000000000001.wal",
        "write 0000000000000002.wal",
        "sync 0000000000000002.wal",
        "write 0000000000000002.wal",
    ]


def test_sealed_segment_is_evicted_from_the_page_cache(disk):
    uncached = []
    disk.uncache = uncached.append
    log = open_log(disk, segment_bytes=15_000)
    first = log._tail.handle
    log.append([Batch(1, 1, 1, bytes(5000))], None)
    assert uncached == []
    log.append([Batch(2, 1, 1, bytes(5000))], None)
    assert uncached == [first]


@pytest.mark.parametrize("size", [1, 4040, 4041, 3000, 9000])
def test_the_first_write_to_a_page_covers_it_so_that_the_kernel_need_not_read_it(disk, size):
    log, write, written_to = open_log(disk, segment_bytes=50_000), disk.write, [DATA_START]

    def recording_write(handle, offset, parts):
        if handle == log._tail.handle and offset >= DATA_START:
            written_to.append(max(written_to[-1], offset + sum(map(len, parts))))
        write(handle, offset, parts)

    disk.write = recording_write
    while log._tail.end + size + 100 < 50_000 and log.last_index < 100:
        log.append([Batch(log.last_index + 1, 1, 1, b"x" * size)], None)
    assert len(written_to) > 4 and all(end % 4096 == 0 or end == 50_000 for end in written_to)
    assert disk.size(log._tail.handle) == 50_000


def test_spare_is_prepared_in_slices_at_the_pace_of_the_appends(disk):
    log = open_log(disk, segment_bytes=4 * 256 * 1024)
    disk.operations.clear()
    log.prepare_ahead()
    log.prepare_ahead()
    assert disk.operations == ["create spare", "write spare", "sync spare"]
    log.append([Batch(1, 1, 1, bytes(200 * 1024))], None)
    disk.operations.clear()
    log.prepare_ahead()
    log.prepare_ahead()
    log.prepare_ahead()
    assert disk.operations == ["write spare", "sync spare"]
    assert len(disk.names["/data/spare"].view) == 2 * 256 * 1024


def test_append_preallocates_if_prepare_ahead_is_not_called(disk):
    log = open_log(disk, segment_bytes=4 * 256 * 1024)
    for index in range(1, 9):
        log.append([Batch(index, 1, 1, bytes(100 * 1024))], None)
    assert len(disk.names["/data/spare"].view) >= 3 * 256 * 1024


def test_preallocation_needs_few_syncs_and_no_large_one(disk):
    two_mib = ["write spare"] * 8 + ["sync spare"]
    log = open_log(disk, segment_bytes=6 << 20)
    first = [each for each in disk.operations if each in two_mib]
    assert first == [*two_mib * 3, "write spare", "sync spare"], "the zeros, then the header"
    log.append([Batch(index, 1, 1, bytes(1_000_000)) for index in range(1, 5)], None)
    disk.operations.clear()
    log.append([Batch(5, 1, 1, b"x")], None)
    assert [each for each in disk.operations if each in two_mib] == two_mib * 2


def test_prepare_ahead_writes_one_slice_however_many_are_due(disk):
    log = open_log(disk, segment_bytes=1 << 20)
    log.append([Batch(1, 1, 1, bytes(900_000))], None)
    disk.operations.clear()
    log.prepare_ahead()
    assert disk.operations == ["create spare", "write spare", "sync spare"]


def test_second_log_on_a_directory_is_rejected_with_the_process_id(tmp_path):
    log = open_real(tmp_path)
    with pytest.raises(DirectoryInUse, match=facts(f"{tmp_path} ... process {os.getpid()}")):
        open_real(tmp_path)
    log.close()
    open_real(tmp_path).close()


APPEND_UNTIL_KILLED = """
import itertools, sys
from zraft.storage.log.format import Batch
from zraft.storage.disk import RealDisk
from zraft.storage.log.wal import WriteAheadLog
log = WriteAheadLog.open(RealDisk(), sys.argv[1], "n1", new_store_id=1, segment_bytes=20000)
for index in itertools.count(1):
    log.append([Batch(index, 1, 1, b"%d" % index * 100)], None)
    print(index, flush=True)
"""


@pytest.mark.slow
def test_killed_process_releases_the_lock_and_keeps_acknowledged_appends(tmp_path):
    command = [sys.executable, "-c", APPEND_UNTIL_KILLED, str(tmp_path)]
    with subprocess.Popen(command, stdout=subprocess.PIPE, text=True) as child:
        lines = [child.stdout.readline() for _ in range(100)]
        with pytest.raises(DirectoryInUse, match=f"process {child.pid}"):
            open_real(tmp_path)
        child.kill()
        lines += child.stdout.read().splitlines(keepends=True)
    acknowledged = max(int(line) for line in lines if line.endswith("\n"))
    log = open_real(tmp_path)
    assert log.last_index in (acknowledged, acknowledged + 1)
    assert [batch.payload for batch in log.read(1, 10**9)] == [b"%d" % i * 100 for i in range(1, log.last_index + 1)]
    log.close()


def test_directory_of_another_node_is_rejected_and_unlocked(tmp_path):
    open_real(tmp_path).close()
    with pytest.raises(WrongNode, match=facts("node 'n1' ... 'n2'")):
        open_real(tmp_path, "n2")
    open_real(tmp_path).close()


def test_cluster_id_is_set_once(tmp_path):
    log = open_real(tmp_path)
    log.set_cluster_id(7)
    log.set_cluster_id(7)
    with pytest.raises(WrongCluster, match="cluster 7, not 8"):
        log.set_cluster_id(8)
    with pytest.raises(ImpossibleState):
        log.set_cluster_id(0)
    log.close()
    log = open_real(tmp_path)
    assert log.cluster_id == 7
    log.close()


def test_closed_log_rejects_calls(tmp_path):
    log = open_real(tmp_path)
    log.close()
    log.close()
    with pytest.raises(SyncFailed, match="closed"):
        log.append([], HardState(1, None))


def test_path_that_cannot_be_a_directory_is_rejected_in_one_line(tmp_path):
    (tmp_path / "file").write_text("")
    for path in (tmp_path / "file", tmp_path / "file" / "data"):
        with pytest.raises(StorageError) as caught:
            open_real(path)
        assert isinstance(caught.value, ZraftError)
        assert str(path) in str(caught.value)
        assert "\n" not in str(caught.value)


def test_progress_is_reported_by_segment(disk):
    script = Script(disk)
    for index in range(1, 4):
        script.append([Batch(index, 1, 1, bytes(3000))])
    script.log.close()
    steps = []
    WriteAheadLog.open(disk, "/data", "n1", new_store_id=1, on_progress=lambda done, total: steps.append((done, total)))
    assert steps == [(0, 3), (1, 3), (2, 3), (3, 3)]


def test_payloads_are_not_kept_in_memory():
    """The index keeps the locations of batches, not their bytes, so a log of large batches needs little memory."""
    log = open_log(MemoryDisk(), segment_bytes=10**6)
    log.append([Batch(1, 1, 1, bytes(100_000))], None)
    assert not any(isinstance(value, bytes) for value in vars(log._index).values())
