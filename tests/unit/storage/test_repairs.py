"""The files' side of a repair from peers: the marker, the files that are set aside, and their limits."""

import errno
from itertools import count

import pytest

from tests.sampling import sampled
from tests.unit.memory_disk import CRASH_MODES, MemoryDisk
from tests.unit.storage.wal_model import DIRECTORY, STORE_ID, Contents, Script, contents_of, open_log, payload
from tests.wording import facts
from zraft.errors import SafetyStop, StorageError
from zraft.storage.errors import CorruptLog, DirectoryInUse
from zraft.storage.log.format import Batch, HardState
from zraft.storage.marker import Stage, files_set_aside, load_marker
from zraft.storage.repairs import DAY_SECONDS, KEEP_COPY_SECONDS, MIN_FREE_BYTES, Repairs

LAST = "/data/0000000000000002.wal"
NEW_ID = 101


class Scene:
    """A stopped node whose last segment is missing."""

    def __init__(self, per_day=3):
        script = Script(MemoryDisk())
        script.set_cluster_id(77)
        script.append([Batch(1, 1, 1, b"members", marked=True)], HardState(1, "n1"))
        script.append([Batch(2, 1, 1, payload(2, 4000))])
        script.log.close()
        self.disk, self.now, self.contents = script.disk, 1_000_000, script.contents
        self.disk.rename(LAST, "/elsewhere")
        self.disk.sync_directory(DIRECTORY)
        self.repairs = Repairs(self.disk, DIRECTORY, count(NEW_ID).__next__, lambda: self.now, per_day)

    def begin(self, is_lost=False):
        return self.repairs.begin("the reason", is_lost, lambda: None)

    def repair(self):
        self.repairs.approve(self.begin().marker)
        self.repairs.close()
        log = open_log(self.disk)
        log.close()
        return log


@pytest.fixture
def scene():
    return Scene()


def test_a_damaged_store_is_locked_and_keeps_its_new_id(scene):
    marker, cluster_id, last_marked, why_manual = scene.begin()
    assert (marker.store_id, marker.new_store_id, cluster_id, why_manual) == (STORE_ID, NEW_ID, 77, "")
    assert last_marked.payload == b"members"
    with pytest.raises(DirectoryInUse):
        open_log(scene.disk)
    assert scene.begin().marker == marker


def test_a_safety_stop_keeps_its_new_id_only_in_memory(scene):
    """With a stored id, the node could be repaired, which would discard what may be the only good copy."""
    reason = str(SafetyStop("the reason"))
    for _ in ("at first", "after a restart of the log writer"):
        assert scene.repairs.begin(reason, True, lambda: None).marker.new_store_id == NEW_ID
        assert load_marker(scene.disk, DIRECTORY).new_store_id == 0


def test_the_ids_are_remembered_if_the_rest_of_the_store_is_lost_too(scene):
    marker = scene.begin().marker
    scene.disk.unlink("/data/meta")
    scene.disk.names["/data/0000000000000001.wal"].view[0] ^= 1
    assert scene.begin().marker == marker


def test_a_store_that_nothing_identifies_needs_an_operator(scene):
    scene.disk.unlink("/data/meta")
    scene.disk.names["/data/0000000000000001.wal"].view[0] ^= 1
    assert scene.begin().why_manual


@pytest.mark.parametrize("is_lost", [False, True])
def test_a_log_that_is_complete_again_opens_unless_it_was_proved_to_lack_entries(scene, is_lost):
    scene.begin(is_lost)
    scene.begin(is_lost=False)
    scene.repairs.close()
    scene.disk.rename("/elsewhere", LAST)
    if is_lost:
        with pytest.raises(CorruptLog, match="the reason"):
            open_log(scene.disk)
    else:
        assert contents_of(open_log(scene.disk)) == scene.contents


@pytest.mark.slow
@pytest.mark.parametrize("mode", sampled(CRASH_MODES, CRASH_MODES[:6]))
def test_a_crash_at_any_step_leaves_the_damaged_store_or_the_new_one(scene, mode):
    scene.begin()
    old = sorted(bytes(inode.view) for path, inode in scene.disk.names.items() if path.endswith(("meta", ".wal")))
    images, outcomes = [], set()
    scene.disk.after = lambda: images.append(scene.disk.image())
    scene.repair()
    for image in images:
        disk = image.after_crash(mode)
        try:
            log = open_log(disk)
        except CorruptLog:
            kept = [path for path in disk.names if path.endswith(("meta", ".wal"))]
        else:
            assert (log.store_id, contents_of(log), log.marker.stage) == (NEW_ID, Contents(), Stage.DONE)
            kept = files_set_aside(disk, DIRECTORY)
        assert sorted(bytes(disk.names[path].view) for path in kept) == old
        outcomes.add("damaged" in kept[0])
    assert outcomes == {False, True}


def test_a_new_store_that_is_lost_is_not_created_again_with_its_id(scene):
    """It has become a voter, and would have forgotten its votes."""
    assert scene.repair().store_id == NEW_ID
    for name in ("meta", "0000000000000001.wal"):
        scene.disk.unlink(f"/data/{name}")
    assert open_log(scene.disk).store_id != NEW_ID


def test_the_limit_counts_the_last_24_hours():
    scene = Scene(per_day=2)
    for _ in range(2):
        assert not scene.begin().why_manual
        scene.repair()
        scene.now += DAY_SECONDS // 2 - 1
    assert scene.begin().why_manual
    scene.now += 2
    assert not scene.begin().why_manual


@pytest.mark.parametrize(
    ("age", "room", "capacity", "is_removed"),
    [
        (KEEP_COPY_SECONDS, MIN_FREE_BYTES, 1 << 30, False),
        (0, 0, 0, False),  # the file system reports no sizes
        (KEEP_COPY_SECONDS + 1, 0, 0, True),
        (0, 1_000, 1 << 30, True),
        (0, 0, 1 << 30, True),
    ],
)
def test_the_old_files_are_removed_when_they_are_old_or_space_is_short(scene, age, room, capacity, is_removed):
    marker = scene.repair().marker
    scene.now, scene.disk.room, scene.disk.capacity = scene.now + age, room, capacity
    assert scene.repairs.expire_copy(marker) == is_removed
    assert bool(files_set_aside(scene.disk, DIRECTORY)) != is_removed


def test_a_damaged_marker_is_ignored(scene):
    scene.repair()
    scene.disk.names["/data/repair"].view[20] ^= 1
    assert load_marker(scene.disk, DIRECTORY) is None
    assert open_log(scene.disk).store_id == NEW_ID


def test_damage_that_cannot_be_recorded_stops_the_node(scene):
    scene.disk.fail("write", OSError(errno.ENOSPC, "no space"))
    with pytest.raises(StorageError, match=facts("the reason ... /data ... no space")):
        scene.begin()


def test_an_approval_that_cannot_be_saved_names_the_directory_and_the_error(scene):
    marker = scene.begin().marker
    scene.disk.fail("sync", OSError(errno.EIO, "Input/output error"))
    with pytest.raises(StorageError, match=facts(f"{DIRECTORY} ... repair ... Input/output error")):
        scene.repairs.approve(marker)
    assert load_marker(scene.disk, DIRECTORY) == marker
