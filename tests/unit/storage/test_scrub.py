"""Verification of the files of a running node, and its pace."""

import errno
from itertools import pairwise
from random import Random

import pytest

from tests.unit.memory_disk import MemoryDisk
from tests.unit.storage.wal_model import Script, contents_of, open_log, payload
from tests.wording import facts, mentions
from zraft.storage import checksums, scrub
from zraft.storage.checksums import BlockChecksums, read_readable
from zraft.storage.errors import DirectoryInUse, DirectoryLost
from zraft.storage.log.format import CHECKPOINT_START, Batch, HardState
from zraft.storage.log.wal import WriteAheadLog
from zraft.storage.marker import Marker, Stage, save_marker

FIRST, SECOND = "/data/0000000000000001.wal", "/data/0000000000000002.wal"


def file_with(data):
    disk = MemoryDisk()
    handle = disk.create("/file")
    disk.write(handle, 0, [data])
    return disk, handle


def test_checksums_verify_exactly_the_blocks_that_are_read(monkeypatch):
    monkeypatch.setattr(checksums, "BLOCK_BYTES", 10)
    rng, data, sums = Random(1), bytes(range(100)), BlockChecksums(5)
    while sums.end < len(data):
        sums.add(data[sums.end : sums.end + rng.randrange(25)])
    disk, handle = file_with(data[:50] + b"?" + data[51:] + b"later")
    for offset in range(5, 100):
        for length in (1, 7, 10, 200):
            is_damaged = offset < 55 and offset + length > 45
            assert sums.read(disk, handle, offset, length) == (None if is_damaged else data[offset : offset + length])


def test_only_unreadable_pages_are_replaced():
    data = Random(1).randbytes(5 * 4096 + 10)
    disk, handle = file_with(data)

    def read(handle, offset, length):
        if offset < 3 * 4096 and offset + length > 2 * 4096:
            raise OSError(errno.EIO, "Input/output error")
        return MemoryDisk.read(disk, handle, offset, length)

    disk.read = read
    assert read_readable(disk, handle, 100, 1 << 20) == data[100:8192] + b"\xff" * 4096 + data[12288:]


@pytest.mark.parametrize(("steps", "rest_ms"), [(3, scrub.REST_MS), (400, scrub.REST_FACTOR * 400 * scrub.STEP_MS)])
def test_a_pass_is_paced_and_followed_by_a_rest(steps, rest_ms):
    times, now_ms = [], 0

    def one_pass():
        for _ in range(steps):
            times.append(now_ms)
            yield

    scrubber = scrub.Scrubber(one_pass, lambda: True, now_ms)
    while len(times) <= steps:
        now_ms = scrubber.next_ms
        scrubber.step(now_ms)
        scrubber.is_check_due(now_ms)
    gaps = [later - sooner for sooner, later in pairwise(times)]
    assert gaps == [scrub.STEP_MS] * (steps - 1) + [scrub.STEP_MS + rest_ms]


def test_nothing_is_opened_without_a_free_descriptor():
    steps = iter([None])
    scrubber = scrub.Scrubber(lambda: steps, lambda: False, 0)
    scrubber.step(scrub.REST_MS)
    assert not scrubber.is_check_due(scrub.REST_MS) and scrubber.next_ms > scrub.REST_MS
    assert list(steps) == [None]


@pytest.fixture
def script():
    script = Script(MemoryDisk())
    script.append([Batch(1, 1, 1, payload(1, 3000))], HardState(1, "n1"))
    script.append([Batch(2, 1, 1, payload(2, 3000))])
    return script


def test_an_intact_log_has_no_damage(script):
    assert len(list(script.log.scrub())) == 2
    assert (script.log.check_files(), script.log.damage) == ([], "")


@pytest.mark.parametrize("path", [FIRST, SECOND])
@pytest.mark.parametrize("offset", [30, 4100, 9000, None])
def test_scrubbing_finds_damage_in_every_part_of_a_segment(script, path, offset):
    view = script.disk.names[path].view
    if offset is None:
        del view[-1]
    else:
        view[offset] ^= 1
    list(script.log.scrub())
    assert mentions(script.log.damage, path)


@pytest.mark.parametrize("later_entries", [0, 1])
def test_compaction_removes_a_damaged_active_segment(script, later_entries):
    log = script.log
    script.disk.unlink(SECOND)
    log.check_files()
    script.append([Batch(3, 1, 1, b"later")] * later_entries)
    assert log.healing_index == log.last_index == 2 + later_entries
    script.compact(log.healing_index)
    reopened = open_log(script.disk.image().after_crash("lost"))
    assert contents_of(reopened) == script.contents and not log.damage and not reopened.damage


def test_nothing_is_appended_to_a_segment_that_is_known_to_be_damaged(script):
    script.disk.unlink(SECOND)
    list(script.log.scrub())
    script.append([Batch(3, 1, 1, b"later")])
    assert open_log(script.disk.image().after_crash("lost")).read(3, 100)[0].payload == b"later"


def test_meta_and_the_lock_are_written_again(script):
    for name in ("meta", "lock"):
        script.disk.unlink(f"/data/{name}")
    assert script.log.check_files() == ["/data/lock", "/data/meta"]
    with pytest.raises(DirectoryInUse):
        open_log(script.disk)
    assert script.log.check_files() == []


def test_an_emptied_directory_is_not_written_to(script):
    script.disk.names.clear()
    with pytest.raises(DirectoryLost, match=facts("/data ... members replace n1")):
        script.log.check_files()
    assert not script.disk.names


def test_a_directory_that_now_holds_another_store_is_not_written_to(script):
    other = MemoryDisk()
    WriteAheadLog.open(other, "/data", "n2", new_store_id=42, segment_bytes=20_000)
    script.disk.names, before = other.names, bytes(other.names["/data/meta"].view)
    with pytest.raises(DirectoryLost):
        script.log.check_files()
    assert other.names["/data/meta"].view == before


@pytest.mark.parametrize(
    ("path", "offset"),
    [("/data/meta", 20), ("/data/repair", 20), (FIRST, CHECKPOINT_START), (SECOND, CHECKPOINT_START)],
)
def test_opening_lists_what_it_rewrites(script, path, offset):
    script.log.close()
    save_marker(script.disk, "/data", Marker(Stage.DONE, "a repair", 1, 2, (1_800_000_000,)))
    script.disk.write(script.disk.open(path), offset, [b"damage"])
    log = open_log(script.disk)
    assert [what.split()[-1] for what in log.rewritten] == [path] and not log.damage
    log.close()
    log = open_log(script.disk)
    assert log.rewritten == []
    assert log.marker.repaired_at, "the node still must not bootstrap a cluster"
