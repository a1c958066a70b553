"""The `SnapshotStore` API, on a real disk where that matters."""

import os
import subprocess
import sys
from zlib import crc32

import pytest
from hypothesis import given
from hypothesis import strategies as st

from tests.unit.memory_disk import MemoryDisk
from tests.unit.storage.snapshot_model import DIRECTORY, bytes_of, info_of, open_store, path_of, put, read_all
from tests.wording import facts, mentions
from zraft.errors import ImpossibleState, StorageError
from zraft.storage.disk import RealDisk
from zraft.storage.errors import CorruptSnapshot, SyncFailed, UnsupportedVersion
from zraft.storage.log.wal import WriteAheadLog
from zraft.storage.snapshots.format import SnapshotEncoder, SnapshotHeader
from zraft.storage.snapshots.store import MAX_INDEX, SYNC_EVERY_BYTES, VERIFY_BYTES, SnapshotStore


def changed(disk, index, offset, data):
    """Return a copy of the disk with `data` written at `offset` of one snapshot."""
    copy = disk.image().after_crash("kept")
    inode = copy.names[path_of(index)]
    inode.view[offset : offset + len(data)] = data
    inode.durable = bytes(inode.view)
    return copy


@pytest.fixture
def disk():
    """A disk with the snapshots 10 and 20."""
    disk = MemoryDisk()
    store = open_store(disk)
    put(store, 10)
    put(store, 20)
    store.close()
    return disk


def test_first_open_creates_an_empty_directory(tmp_path):
    store = SnapshotStore.open(RealDisk(), str(tmp_path / "deep" / "data"))
    assert (store.newest, store.older, store.damaged) == (None, None, [])
    assert store.read(0, 0, 100) == (b"", 0)
    assert store.read(5, 0, 100) == (b"", 0)
    store.close()


def test_snapshots_survive_closing_and_the_two_newest_are_kept(tmp_path):
    store = SnapshotStore.open(RealDisk(), str(tmp_path))
    for index in (10, 20, 30):
        put(store, index)
    for _ in range(2):
        assert (store.newest, store.older) == (info_of(30), info_of(20))
        assert sorted(os.listdir(tmp_path)) == ["0000000000000020.snapshot", "0000000000000030.snapshot"]
        assert (tmp_path / "0000000000000030.snapshot").read_bytes() == bytes_of(30) == read_all(store, 0)
        assert read_all(store, 20) == bytes_of(20)
        assert read_all(store, 10) == b""
        store.close()
        store = SnapshotStore.open(RealDisk(), str(tmp_path))
    store.close()


def test_read_returns_a_byte_range_and_the_file_size(disk):
    store = open_store(disk)
    data = bytes_of(20)
    assert store.read(0, 0, 50) == (data[:50], len(data))
    assert store.read(20, 40, 10**6) == (data[40:], len(data))
    assert store.read(20, len(data), 50) == (b"", len(data))
    assert store.read(11, 0, 50) == (b"", 0)


def test_readers_of_a_replaced_snapshot_continue_in_the_new_one(disk):
    store = open_store(disk)
    start, size = store.read(20, 0, 300)
    put(store, 20)
    assert not disk.handles, "the replaced file would keep its space"
    assert start + store.read(20, 300, size)[0] == bytes_of(20)
    store.close()
    assert not disk.handles


@pytest.mark.slow
def test_any_corrupt_byte_falls_back_to_the_older_snapshot(disk):
    for offset in range(len(bytes_of(20))):
        flipped = bytes([bytes_of(20)[offset] ^ 1 << offset % 8])
        store = open_store(changed(disk, 20, offset, flipped))
        assert (store.newest, store.older) == (info_of(10), None)
        (line,) = store.damaged
        assert line.startswith(f"{path_of(20)}: snapshot corrupt at byte ")
        assert "\n" not in line
        assert store.read(20, 0, 10) == (b"", 0)


@pytest.mark.slow
def test_truncation_at_any_length_is_detected(disk):
    for length in range(len(bytes_of(20))):
        copy = disk.image().after_crash("kept")
        del copy.names[path_of(20)].view[length:]
        store = open_store(copy)
        assert store.newest == info_of(10)
        (line,) = store.damaged
    assert mentions(line, f"{path_of(20)} ... truncated ... {length}")
    assert open_store(changed(disk, 20, len(bytes_of(20)), b"\0")).newest == info_of(10)


def test_corrupt_older_snapshot_is_not_served(disk):
    store = open_store(changed(disk, 10, 90, b"damage"))
    assert (store.newest, store.damaged) == (info_of(20), [])
    assert store.read(10, 0, 10) == (b"", 0)
    assert store.older is None
    assert len(store.damaged) == 1
    put(store, 30)
    assert store.older == info_of(20)


def test_corrupt_files_are_removed_after_the_next_snapshot(disk):
    copy = changed(disk, 20, 90, b"damage")
    store = open_store(copy)
    put(store, 30)
    assert sorted(copy.names) == [path_of(10), path_of(30)]
    assert (store.newest, store.older) == (info_of(30), info_of(10))


def test_store_is_empty_if_all_snapshots_are_corrupt(disk):
    store = open_store(changed(changed(disk, 20, 90, b"damage"), 10, 90, b"damage"))
    assert store.newest is None
    assert [line.split(":")[0] for line in store.damaged] == [path_of(20), path_of(10)]
    put(store, 5)
    assert store.newest == info_of(5)


def test_file_whose_name_does_not_match_its_index_is_ignored(disk):
    disk.rename(path_of(20), path_of(30))
    store = open_store(disk)
    assert store.newest == info_of(10)
    (line,) = store.damaged
    assert mentions(line, f"{path_of(30)} ... index 20 ... name ... 30")


def test_newer_format_raises_a_clear_error(disk):
    """Falling back to the older snapshot would discard data stored by the newer version."""
    preamble = b"zraftsnp\x02\0\0\0"
    newer = preamble + crc32(preamble).to_bytes(4, "little")
    copy = changed(disk, 20, 0, newer)
    with pytest.raises(UnsupportedVersion, match=facts(f"{path_of(20)} ... version 2")):
        open_store(copy)
    assert not copy.handles


def test_unrelated_files_are_left_alone(tmp_path):
    names = ["meta", "0000000000000001.wal", "1.snapshot", "0000000000000001.snapshot.old"]
    for name in names:
        (tmp_path / name).write_bytes(b"x")
    store = SnapshotStore.open(RealDisk(), str(tmp_path))
    for index in (10, 20, 30):
        put(store, index)
    store.close()
    kept = ["0000000000000020.snapshot", "0000000000000030.snapshot"]
    assert sorted(os.listdir(tmp_path)) == sorted(names + kept)


def test_snapshot_corrupted_in_transit_is_discarded(disk):
    store = open_store(disk)
    data = bytearray(bytes_of(30))
    data[200] ^= 1
    store.begin("received", 30)
    with pytest.raises(CorruptSnapshot, match="corrupt at byte"):
        store.write("received", bytes(data))
    assert sorted(disk.names) == [path_of(10), path_of(20)]
    with pytest.raises(ImpossibleState, match="kind='received'"):
        store.write("received", b"")
    put(store, 30, "received")
    assert not disk.handles


def test_snapshot_with_an_unexpected_index_is_rejected(disk):
    store = open_store(disk)
    store.begin("received", 31)
    with pytest.raises(CorruptSnapshot, match="index 30, not 31"):
        store.write("received", bytes_of(30))
    assert path_of(31) not in disk.names


@pytest.mark.parametrize("length", [0, 10, 200, len(bytes_of(30)) - 1])
def test_finishing_an_incomplete_snapshot_is_rejected(disk, length):
    store = open_store(disk)
    store.begin("received", 30)
    store.write("received", bytes_of(30)[:length])
    with pytest.raises(CorruptSnapshot, match=f"truncated after {length} bytes"):
        store.finish("received")
    assert sorted(disk.names) == [path_of(10), path_of(20)]
    assert not disk.handles


def test_api_misuse_raises(disk):
    store = open_store(disk)
    for index in (0, -1, MAX_INDEX + 1):
        with pytest.raises(ImpossibleState):
            store.begin("local", index)
    for call in (lambda: store.write("local", b""), lambda: store.finish("local")):
        with pytest.raises(ImpossibleState):
            call()
    store.close()
    store.close()
    with pytest.raises(SyncFailed, match="closed"):
        store.read(0, 0, 1)


def test_largest_index_fits_the_file_name():
    disk = MemoryDisk()
    put(open_store(disk), MAX_INDEX)
    assert open_store(disk).newest == info_of(MAX_INDEX)


def test_transfer_in_progress_survives_the_removal_of_its_snapshot(tmp_path):
    store = SnapshotStore.open(RealDisk(), str(tmp_path))
    put(store, 10)
    data, size = store.read(0, 0, 100)
    for index in (20, 30, 40, 50):
        put(store, index)
        part, still = store.read(10, len(data), 100)
        assert still == size
        data += part
    assert not (tmp_path / "0000000000000010.snapshot").exists()
    assert data + store.read(10, len(data), size)[0] == bytes_of(10)
    store.close()


def test_idle_removed_files_are_closed():
    disk = MemoryDisk()
    store = open_store(disk)
    put(store, 10)
    store.read(10, 0, 100)
    put(store, 20)
    put(store, 30)
    assert len(disk.handles) == 0, "snapshot 10 was not read between 20 and 30"
    assert store.read(10, 100, 100) == (b"", 0)


def test_at_most_two_removed_files_are_kept_for_readers():
    disk = MemoryDisk()
    store = open_store(disk)
    for index in range(10, 100, 10):
        put(store, index)
        for reader in range(10, index + 10, 10):
            store.read(reader, 0, 10)
    served = [index for index in range(10, 100, 10) if store.read(index, 0, 10)[1]]
    assert served == [60, 70, 80, 90]
    assert len(disk.handles) == 4
    store.close()
    assert not disk.handles


@pytest.mark.slow
def test_large_snapshots_are_synced_and_verified_incrementally():
    disk = MemoryDisk()
    store = open_store(disk)
    encoder = SnapshotEncoder(SnapshotHeader(7, 1, b""))
    store.begin("local", 7)
    store.write("local", encoder.begin())
    disk.operations.clear()
    for _ in range(11):
        store.write("local", encoder.add(bytes(1024 * 1024)))
    assert [operation.split()[0] for operation in disk.operations] == (["write"] * 4 + ["sync"]) * 2 + ["write"] * 3
    assert SYNC_EVERY_BYTES == 4 * 1024 * 1024
    store.write("local", encoder.finish())
    size = store.finish("local").size
    store.close()
    steps = []
    disk.operations.clear()
    SnapshotStore.open(disk, DIRECTORY, lambda done, total: steps.append((done, total)))
    assert steps == [(offset, size) for offset in range(0, size, VERIFY_BYTES)] + [(size, size)]
    assert disk.operations.count("read 0000000000000007.snapshot") == 12


def test_free_bytes_reports_available_space(tmp_path):
    store = SnapshotStore.open(RealDisk(), str(tmp_path))
    status = os.statvfs(tmp_path)
    assert 0 < store.free_bytes <= status.f_blocks * status.f_frsize
    assert RealDisk().free_bytes(str(tmp_path / "gone")) == 0
    store.close()


@pytest.mark.parametrize(("kind", "uncached"), [("local", 3), ("received", 0)])
def test_only_received_snapshots_stay_in_the_page_cache(kind, uncached):
    disk = MemoryDisk()
    calls = []
    disk.uncache = lambda handle: calls.append(disk.operations[-1].split()[0])
    store = open_store(disk)
    encoder = SnapshotEncoder(SnapshotHeader(7, 1, b""))
    store.begin(kind, 7)
    store.write(kind, encoder.begin())
    for _ in range(9):
        store.write(kind, encoder.add(bytes(1024 * 1024)))
    store.write(kind, encoder.finish())
    store.finish(kind)
    assert calls == ["sync"] * uncached


def test_path_that_cannot_be_a_directory_is_rejected_in_one_line(tmp_path):
    (tmp_path / "file").write_text("")
    with pytest.raises(StorageError) as caught:
        SnapshotStore.open(RealDisk(), str(tmp_path / "file" / "data"))
    assert str(tmp_path) in str(caught.value)
    assert "\n" not in str(caught.value)


SNAPSHOTS_UNTIL_KILLED = """
import itertools, sys
from zraft.storage.log.format import Batch
from zraft.storage.disk import RealDisk
from zraft.storage.snapshots.format import SnapshotEncoder
from zraft.storage.snapshots.format import SnapshotHeader
from zraft.storage.snapshots.store import SnapshotStore
from zraft.storage.log.wal import WriteAheadLog
log = WriteAheadLog.open(RealDisk(), sys.argv[1], "n1", new_store_id=1, segment_bytes=20000)
store = SnapshotStore.open(RealDisk(), sys.argv[1])
for index in itertools.count(1):
    log.append([Batch(index, 1, 1, bytes(5000))], None)
    encoder = SnapshotEncoder(SnapshotHeader(index, 1, b""))
    store.begin("local", index)
    store.write("local", encoder.begin())
    for _ in range(20):
        store.write("local", encoder.add(bytes(5000)))
    store.write("local", encoder.finish())
    store.finish("local")
    print(index, flush=True)
    log.compact(index)
"""


@pytest.mark.slow
def test_killed_process_leaves_its_last_snapshot_and_a_log_that_reaches_it(tmp_path):
    command = [sys.executable, "-c", SNAPSHOTS_UNTIL_KILLED, str(tmp_path)]
    with subprocess.Popen(command, stdout=subprocess.PIPE, text=True) as child:
        lines = [child.stdout.readline() for _ in range(20)]
        child.kill()
        lines += child.stdout.read().splitlines(keepends=True)
    finished = max(int(line) for line in lines if line.endswith("\n"))
    log = WriteAheadLog.open(RealDisk(), str(tmp_path), "n1", new_store_id=2)
    store = SnapshotStore.open(RealDisk(), str(tmp_path))
    assert store.damaged == []
    assert store.newest is not None and store.older is not None
    assert store.newest.header.index in (finished, finished + 1)
    assert 1 < log.base[0] <= store.newest.header.index <= log.last_index
    log.close()
    store.close()


calls = st.one_of(
    st.tuples(st.just("begin"), st.sampled_from(["local", "received"]), st.integers(1, 40)),
    st.tuples(st.just("write"), st.sampled_from(["local", "received"]), st.integers(1, 900)),
    st.tuples(st.just("finish"), st.sampled_from(["local", "received"]), st.just(0)),
    st.tuples(st.just("crash"), st.sampled_from(["lost", "kept", "torn-1", "torn-2"]), st.just(0)),
    st.tuples(st.just("read"), st.just(""), st.integers(0, 40)),
)


@pytest.mark.slow
@given(st.lists(calls, min_size=20, max_size=40))
def test_any_sequence_of_calls_keeps_the_two_newest(steps):
    disk = MemoryDisk()
    store = open_store(disk)
    writing = {}
    finished = set()
    for call, what, number in steps:
        if call == "begin":
            store.begin(what, number)
            writing[what] = (number, 0)
        elif call == "write" and what in writing:
            index, begin = writing[what]
            part = bytes_of(index)[begin : begin + number]
            assert store.write(what, part) == begin + len(part)
            writing[what] = (index, begin + len(part))
        elif call == "finish" and what in writing:
            index, begin = writing.pop(what)
            store.write(what, bytes_of(index)[begin:])
            assert store.finish(what) == info_of(index)
            finished = set(sorted({*finished, index})[-2:])
        elif call == "crash":
            disk = disk.image().after_crash(what)
            store = open_store(disk)
            writing = {}
        elif call == "read":
            found = read_all(store, number)
            assert found in (b"", bytes_of(number or max(finished, default=1)))
            assert found or number not in finished
        expected = [info_of(index) for index in sorted(finished, reverse=True)]
        assert [info for info in (store.newest, store.older) if info is not None] == expected
        assert store.damaged == []


def test_closing_releases_every_file(disk):
    store = open_store(disk)
    store.read(0, 0, 1)
    store.begin("received", 99)
    store.close()
    assert not disk.handles


def test_exactly_the_indexes_of_up_to_16_digits_are_valid():
    disk = MemoryDisk()
    store = open_store(disk)
    for index in (1, 9_999_999_999_999_999):
        put(store, index)
    for index in (-1, 0, 10**16, 10**16 + 1):
        with pytest.raises(ImpossibleState):
            store.begin("local", index)


def test_an_outdated_snapshot_does_not_displace_one_that_is_not_verified_yet():
    disk = MemoryDisk()
    store = open_store(disk)
    for index in (20, 30):
        put(store, index)
    store.close()
    store = open_store(disk)
    put(store, 10, "received")
    assert (store.newest, store.older) == (info_of(30), info_of(20))


@pytest.mark.parametrize("use", [lambda store: store.older, lambda store: store.read(10, 0, 1)])
def test_verifying_the_older_snapshot_reports_progress(disk, use):
    steps, size = [], len(bytes_of(10))
    store = SnapshotStore.open(disk, DIRECTORY, lambda *step: steps.append(step))
    steps.clear()
    use(store)
    assert steps == [(0, size), (size, size)]
