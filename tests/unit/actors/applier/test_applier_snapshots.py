"""When the applier takes snapshots, what they contain, and how it handles interruptions."""

import json
from random import Random

import pytest

from tests.sampling import sampled
from tests.unit.actors.applier_harness import OK, REFUSED, ApplierHarness, command, entries, machine_after, restored
from tests.unit.fake_bus import run_batch
from zraft.actors.applier import snapshot_policy, snapshot_taker
from zraft.actors.applier.snapshot_policy import SnapshotPolicy
from zraft.actors.applier.snapshot_taker import MAX_REQUESTS
from zraft.actors.applier.state_transfer import PIECE_BYTES, WINDOW_BYTES
from zraft.errors import ImpossibleState
from zraft.messages import Apply, Entry, EntryKind, SnapshotFailed, SnapshotSaved, SnapshotWritten, TakeSnapshot
from zraft.protocol.codec import Op, pack_batch
from zraft.protocol.wire.peers import pack_entries

pytestmark = pytest.mark.slow

# --- scheduling


@pytest.fixture
def scene():
    return ApplierHarness().begin()


def test_the_policy_counts_entries_and_bytes_and_spares_large_states():
    policy = SnapshotPolicy(entries=100, bytes=5_000)
    assert not policy.is_due(99, 4_999, 0)
    assert policy.is_due(100, 10, 0)
    assert policy.is_due(1, 5_000, 0)
    assert not policy.is_due(100, 2_499, 5_000), "the log must grow by half the snapshot size"
    assert policy.is_due(100, 2_500, 5_000)


def test_a_medium_state_needs_a_minimum_of_log_growth():
    mib = 1024 * 1024
    policy = SnapshotPolicy(entries=100)
    assert policy.is_due(100, mib // 2, mib), "a small one is cheap"
    assert not policy.is_due(100_000, 12 * mib - 1, mib + 1)
    assert policy.is_due(100, 12 * mib, mib + 1) and policy.is_due(100, 12 * mib, 24 * mib)
    assert not policy.is_due(100, 15 * mib - 1, 30 * mib)
    assert SnapshotPolicy(entries=100, bytes=2 * mib).is_due(1, 2 * mib, 3 * mib), "`bytes` caps the minimum"


def test_a_large_snapshot_starts_a_cooldown_if_the_disk_has_room():
    mib = 1024 * 1024
    policy = SnapshotPolicy(entries=100)
    assert policy.cooldown_ms(1_000, 65 * mib, 20 * 65 * mib) == 12_000
    assert policy.cooldown_ms(1_000, 65 * mib, 20 * 65 * mib - 1) == 0
    assert policy.cooldown_ms(1_000, 64 * mib, 1 << 50) == 0, "a smaller snapshot needs no cooldown"
    assert policy.is_due(100, 50 * mib, 100 * mib)
    assert not policy.is_due(1_000_000, 300 * mib - 1, 100 * mib, is_cooling_down=True)
    assert policy.is_due(100, 300 * mib, 100 * mib, is_cooling_down=True)


@pytest.mark.parametrize("room", [0, 1 << 50])
def test_a_cooldown_ends_on_timeout_or_after_enough_log_growth(room, monkeypatch):
    monkeypatch.setattr(snapshot_policy, "LARGE_SNAPSHOT_BYTES", 50_000)
    scene = ApplierHarness(SnapshotPolicy(entries=50)).begin()
    scene.disk.room = room
    began_ms = scene.clock.now_ms
    scene.say(entries(1, 2_000))
    scene.deliver()
    took_ms = scene.clock.now_ms - began_ms
    size = scene.applier.taker.snapshot_bytes
    assert list(scene.files()) == [2_000] and took_ms > 5 and size > 2_000_000
    scene.applier.taker.snapshot_bytes = size = 100_000  # lowers the log growth that the next snapshot needs
    scene.say(entries(2_001, 2_060))
    if not room:
        assert scene.applier.taker.taking is not None, "half as much log as state: it is due"
        return
    assert scene.applier.taker.taking is None
    assert 11 * took_ms < scene.applier.taker.cooldown_until_ms - scene.clock.now_ms <= 12 * took_ms
    scene.clock.now_ms = scene.applier.taker.cooldown_until_ms - 1
    scene.say(entries(2_061, 2_061))
    assert scene.applier.taker.taking is None
    scene.say(entries(2_062, 2_400))
    assert scene.applier.taker.taking is not None, "three times as much log as state"
    scene.deliver()
    scene.applier.taker.snapshot_bytes = size
    scene.say(entries(2_401, 2_460))
    assert scene.applier.taker.taking is None
    assert scene.only_cools_down()
    scene.wake()
    assert scene.applier.taker.taking is not None, "the cooldown expires even without writes"


def test_a_full_disk_ends_the_cooldown(monkeypatch):
    monkeypatch.setattr(snapshot_policy, "LARGE_SNAPSHOT_BYTES", 50_000)
    scene = ApplierHarness(SnapshotPolicy(entries=50)).begin()
    scene.disk.room = 1 << 50
    scene.say(entries(1, 2_000))
    scene.deliver()
    scene.applier.taker.snapshot_bytes = 100_000
    scene.say(entries(2_001, 2_060), TakeSnapshot(9, 0))
    assert scene.applier.taker.taking is not None and scene.applier.taker.cooldown_until_ms
    scene.say(SnapshotFailed("", 2_060, "no space"), sender="snapshot_writer")
    scene.say(entries(2_061, 2_065))
    assert scene.applier.taker.taking is not None, "due by the usual rule, a tenth of `entries` later"


def test_a_store_has_shrunk_once_it_has_lost_half_of_its_size_and_that_is_worth_a_snapshot():
    mib, policy = 1024 * 1024, SnapshotPolicy()
    assert policy.has_shrunk(37 * mib, 74 * mib) and not policy.has_shrunk(37 * mib + 1, 74 * mib)
    assert policy.has_shrunk(0, 12 * mib) and not policy.has_shrunk(1, 12 * mib)


def resize(scene, size_bytes):
    """Apply an entry that sets the store's only key to a value of this size."""
    index = scene.applier.machine.last_applied + 1
    scene.say(Apply(index, pack_entries([command(index, b"backlog", bytes(size_bytes))]), ()))


@pytest.fixture
def filled(monkeypatch):
    """An applier that has saved a store of 700 KB at index 3, and takes no snapshots by the usual rule."""
    monkeypatch.setattr(snapshot_policy, "MIN_LOG_BYTES", 70_001)
    scene = ApplierHarness().begin()
    scene.say(entries(1, 2))
    resize(scene, 700_001)
    scene.say(TakeSnapshot(9, 0))
    scene.deliver()
    return scene


@pytest.mark.parametrize("restarts", [False, True])
def test_a_store_that_has_shrunk_gets_one_snapshot_without_further_writes(filled, restarts):
    if restarts:
        filled.restart()
        filled.begin()
    resize(filled, 13)
    shrunk_ms = filled.clock.now_ms
    filled.clock.now_ms += 977
    resize(filled, 11)
    assert filled.applier.taker.taking is None
    filled.wake()
    assert filled.clock.now_ms - shrunk_ms == snapshot_policy.SHRUNK_WAIT_MS
    filled.deliver()
    assert sorted(filled.files()) == [3, 5]
    assert filled.applier.wakeup_ms is None


def test_a_store_that_oscillates_gets_no_extra_snapshots(filled):
    for size_bytes in [13, 700_001] * 4:
        resize(filled, size_bytes)
        filled.clock.now_ms += snapshot_policy.SHRUNK_WAIT_MS - 1
        filled.applier.on_wakeup(filled.clock.now_ms)
        filled.say()
        assert filled.applier.taker.taking is None


def test_a_store_that_shrinks_during_a_snapshot_gets_another_one_after_a_new_wait(filled):
    resize(filled, 300_007)
    filled.wake()
    resize(filled, 13)
    filled.deliver()
    assert sorted(filled.files()) == [3, 4]
    filled.wake()
    filled.deliver()
    assert sorted(filled.files()) == [4, 5]


def test_a_store_that_has_shrunk_respects_the_cooldown_and_a_full_disk(filled):
    cooled_ms = filled.applier.taker.cooldown_until_ms = filled.clock.now_ms + 31_013
    resize(filled, 13)
    filled.wake()
    assert filled.applier.taker.taking is None
    filled.wake()
    assert filled.applier.taker.taking is not None and filled.clock.now_ms == cooled_ms
    filled.say(SnapshotFailed("", 4, "no space"), sender="snapshot_writer")
    assert filled.applier.taker.taking is None and filled.applier.wakeup_ms is None


def test_jitter_staggers_the_snapshots_of_different_nodes():
    mib = 1024 * 1024
    policy = SnapshotPolicy(entries=100)
    assert policy.is_due(80, mib, mib, 0.8) and not policy.is_due(79, mib, mib, 0.8)
    assert policy.is_due(100, 9 * mib, 12 * mib, 0.75) and not policy.is_due(100, 9 * mib - 1, 12 * mib, 0.75)
    assert not policy.is_due(100, 15 * mib - 1, 30 * mib, 0.75), "jitter must not make large snapshots more frequent"
    shares = set()
    for node in range(3):
        scene = ApplierHarness(SnapshotPolicy(entries=10)).begin()
        scene.context.rng = Random(node)
        scene.say(entries(1, 10))
        assert scene.applier.taker.taking is not None
        shares.add(scene.applier.taker.jitter)
    assert len(shares) == 3 and all(0.75 <= share < 1 for share in shares)


def test_a_snapshot_is_taken_when_it_is_due_and_not_before():
    scene = ApplierHarness(SnapshotPolicy(entries=10)).begin()
    scene.say(entries(1, 9))
    assert scene.applier.status()["taking_snapshot"] is None
    scene.say(entries(10, 10))
    assert scene.applier.status()["taking_snapshot"] == 10
    scene.deliver()
    assert scene.applier.status()["taking_snapshot"] is None
    header, machine = restored(scene.files()[10])
    assert header == (10, 1, b"the members")
    assert machine.state_hash == machine_after(10).state_hash
    scene.say(entries(11, 19))
    assert scene.applier.taker.taking is None, "ten more entries are needed"


def batch(index, first, count):
    """A batch of `count` sets as entry `index`, in the session of `command`."""
    commands = [(int(Op.SET), b"key %06d" % number, b"v" * 1_000) for number in range(first, first + count)]
    entry = Entry(1, 100, EntryKind.COMMAND, pack_batch(2, first, first - 1, commands))
    return Apply(index, pack_entries([entry]), ())


def test_a_batch_counts_as_its_commands():
    scene = ApplierHarness(SnapshotPolicy(entries=100, keep=50)).begin()
    scene.say(entries(1, 2))
    scene.say(batch(3, 1, 60), batch(4, 61, 30))
    assert scene.applier.taker.taking is None
    assert [message.trimmable for message in scene.say(batch(5, 91, 12))] == [2], (
        "entry 3 holds some of the last 50 commands, and this is reported before the save"
    )
    assert scene.applier.taker.taking is not None
    scene.deliver()
    assert list(scene.files()) == [5]
    scene.say(*[batch(6 + k, 103 + k, 1) for k in range(8)])
    scene.say(batch(14, 111, 60))
    assert scene.applier.taker.taking is None, "enough bytes, but too few commands"
    assert [message.trimmable for message in scene.say(batch(15, 171, 40))] == [13], (
        "entry 14 holds ten of the last 50 commands"
    )
    scene.deliver()
    assert list(scene.files()) == [5, 15]


def test_no_snapshot_is_taken_before_the_membership_is_known():
    scene = ApplierHarness(SnapshotPolicy(entries=1)).begin()
    scene.say(Apply(1, pack_entries([Entry(1, 0, EntryKind.NOOP, b"")]), ()))
    assert scene.applier.taker.taking is None
    scene.say(Apply(2, pack_entries([command(1)]), ()))
    scene.deliver()
    assert list(scene.files()) == [2]


def test_a_snapshot_excludes_entries_applied_after_it_started(scene):
    """Entries arrive between slices and change both serialized and unserialized keys."""
    scene.say(entries(1, 2_000))
    scene.say(TakeSnapshot(9, 0), sender="frontend")
    assert scene.applier.taker.taking is not None
    index = 2_001
    while scene.applier.taker.taking is not None:
        run = [command(index + k, b"key %06d" % (3 + (index * 7 + 391 * k) % 2_600)) for k in range(40)]
        scene.say(Apply(index, pack_entries(run), ()))
        index += 40
        scene.to_writer()
        scene.to_applier(1)
        if scene.applier.wakeup_ms is not None:
            scene.wake()
    assert index > 2_400, "it took several slices"
    header, machine = restored(scene.files()[2_000])
    assert header == (2_000, 41, b"the members")
    assert machine.state_hash == machine_after(2_000).state_hash
    assert scene.applier.machine.last_applied == index - 1


def test_snapshots_at_the_same_index_are_identical_despite_concurrent_writes():
    scene, other = ApplierHarness().begin(), ApplierHarness().begin()
    for each in (scene, other):
        each.say(entries(1, 600))
        each.say(TakeSnapshot(9, 0), sender="frontend")
    scene.deliver()
    scene.say(entries(601, 700))
    other.say(entries(601, 700))
    other.deliver()
    assert scene.files() == other.files() != {}


# ---- the window ----------------------------------------------------------------------------------------------------


def test_the_window_limits_unacknowledged_data(scene):
    scene.say(entries(1, 4_000))
    scene.say(TakeSnapshot(9, 0), sender="frontend")
    while scene.applier.wakeup_ms is not None:
        scene.wake()
    chunks = scene.context.taken_for("snapshot_writer")
    sent = sum(len(chunk.data) for chunk in chunks)
    assert WINDOW_BYTES <= sent < WINDOW_BYTES + 2 * PIECE_BYTES
    assert [chunk.offset for chunk in chunks] == [sum(len(p.data) for p in chunks[:k]) for k in range(len(chunks))]
    run_batch(scene.writer, ("applier", chunks[0]))
    scene.to_applier()
    while scene.applier.wakeup_ms is not None:
        scene.wake()
    assert len(scene.context.taken_for("snapshot_writer")) == 1, "each acknowledgment allows one more chunk"


def test_slices_leave_time_for_the_hot_path(scene):
    scene.say(entries(1, 3_000))
    scene.say(TakeSnapshot(9, 0), sender="frontend")
    scene.wake()
    assert scene.applier.wakeup_ms == scene.clock.now_ms + snapshot_taker.SLICE_PAUSE_MS
    before = scene.applier.taker.taking
    scene.say(entries(3_001, 3_001))
    assert scene.applier.taker.taking is before
    assert scene.applier.wakeup_ms == scene.clock.now_ms + snapshot_taker.SLICE_PAUSE_MS, "a batch serializes nothing"


# --- failures and restarts


@pytest.mark.parametrize("carried", sampled([0, 1, 2, 5, 11], every=3))
def test_a_snapshot_is_retaken_after_a_snapshot_writer_restart(carried):
    scene = ApplierHarness(SnapshotPolicy(entries=1_500)).begin()
    scene.say(entries(1, 1_500))
    for _ in range(carried):
        scene.wake()
        scene.to_writer()
        scene.to_applier()
    scene.say(entries(1_501, 1_510))
    scene.restart_writer()
    assert scene.applier.status()["taking_snapshot"] == 1_510, "a snapshot is still due"
    scene.deliver()
    assert [*scene.files()] == [1_510]
    assert restored(scene.files()[1_510])[1].state_hash == machine_after(1_510).state_hash


def test_a_restarted_applier_can_retake_the_same_snapshot():
    """snapshot_writer still has the first half from the previous incarnation, and the bytes are identical."""
    scene = ApplierHarness(SnapshotPolicy(entries=1_500)).begin()
    scene.say(entries(1, 1_500))
    for _ in range(6):
        scene.wake()
        scene.to_writer()
    assert scene.writer.unfinished["local"][:2] == (1_500, 31)
    scene.restart()
    scene.begin()
    scene.say(entries(1, 1_500))
    scene.deliver()
    assert restored(scene.files()[1_500])[1].state_hash == machine_after(1_500).state_hash


def test_a_snapshot_that_was_saved_but_not_announced_completes_its_request(scene):
    """The retry has the same index, so snapshot_writer responds to its first chunk with SnapshotSaved."""
    scene.say(entries(1, 1_500), TakeSnapshot(9, 0))
    while 1_500 not in scene.files():
        scene.wake()
        scene.to_writer()
        if 1_500 not in scene.files():
            scene.to_applier()
    scene.restart_writer()
    assert scene.applier.status()["taking_snapshot"] == 1_500
    scene.deliver()
    assert [(token, json.loads(body)["index"]) for token, _, body in scene.responses()] == [(9, 1_500)]
    scene.say(entries(1_501, 1_501), TakeSnapshot(10, 0))
    scene.deliver()
    assert sorted(scene.files()) == [1_500, 1_501]


def test_a_full_disk_rejects_requests_and_delays_the_retry():
    scene = ApplierHarness(SnapshotPolicy(entries=100)).begin()
    scene.say(TakeSnapshot(9, 50), sender="frontend")
    scene.say(entries(1, 100))
    scene.say(SnapshotFailed("", 100, "no space"), sender="snapshot_writer")
    assert scene.responses() == [(9, REFUSED, b"no snapshot was taken: no space")]
    assert scene.applier.taker.taking is None
    scene.say(SnapshotWritten("", 100, 0), sender="snapshot_writer")  # the response to a later chunk
    scene.say(entries(101, 109))
    assert scene.applier.taker.taking is None
    scene.say(entries(110, 110))
    assert scene.applier.status()["taking_snapshot"] == 110


def test_a_failed_snapshot_of_a_large_state_need_not_wait_for_as_much_log_again():
    scene = ApplierHarness(SnapshotPolicy(entries=100)).begin()
    scene.say(entries(1, 100))
    scene.deliver()
    size = scene.applier.taker.snapshot_bytes
    assert size > 90_000
    scene.say(entries(101, 210))
    assert scene.applier.status()["taking_snapshot"] == 210
    scene.say(SnapshotFailed("", 210, "no space"), sender="snapshot_writer")
    scene.say(entries(211, 220))
    assert scene.applier.status()["taking_snapshot"] == 220


def test_a_rejected_local_snapshot_violates_an_invariant(scene):
    scene.say(entries(1, 1_000))
    scene.say(TakeSnapshot(9, 0), sender="frontend")
    for _ in range(9):
        scene.wake()
        scene.to_writer()
    assert [type(message) for message in scene.to_applier(1)] == [SnapshotWritten]
    scene.say(SnapshotWritten("", 900, 0), sender="snapshot_writer")  # a stale response
    with pytest.raises(ImpossibleState, match="not accepted"):
        scene.say(SnapshotWritten("", 1_000, 0), sender="snapshot_writer")


def test_a_newer_snapshot_from_the_leader_supersedes_the_one_in_progress(scene):
    """Otherwise the applier would retry the same snapshot until its state caught up."""
    scene.say(entries(1, 500), TakeSnapshot(9, 100))
    assert scene.applier.taker.taking is not None
    for _ in range(2):  # one response per chunk
        scene.say(SnapshotSaved("", 900, 3, b"the members", 12_345, 0), sender="snapshot_writer")
    assert scene.applier.taker.taking is None
    assert [(token, status, json.loads(body)) for token, status, body in scene.responses()] == [
        (9, OK, {"index": 900, "bytes": 12_345})
    ]
    scene.say(entries(501, 501))
    assert scene.applier.taker.taking is None


def test_a_stale_saved_message_is_ignored(scene):
    """snapshot_writer sends SnapshotSaved for every queued chunk of a snapshot that already exists."""
    scene.say(entries(1, 500), TakeSnapshot(9, 498))
    assert scene.applier.taker.taking is not None and scene.applier.taker.taking.index == 500
    scene.say(SnapshotSaved("", 400, 3, b"the members", 12_345, 0), sender="snapshot_writer")
    assert scene.applier.taker.taking is not None and scene.responses() == []
    scene.deliver()
    assert [(token, json.loads(body)["index"]) for token, _, body in scene.responses()] == [(9, 500)]


# --- client requests


def test_a_request_is_answered_when_the_snapshot_is_durable(scene):
    scene.say(entries(1, 300))
    scene.say(TakeSnapshot(9, 250), TakeSnapshot(10, 298), sender="frontend")
    assert scene.responses() == []
    scene.deliver()
    [size] = map(len, scene.files().values())
    responses = scene.responses()
    assert [(token, status) for token, status, _ in responses] == [(9, OK), (10, OK)]
    assert {body for _, _, body in responses} == {json.dumps({"index": 300, "bytes": size}).encode()}
    scene.say(TakeSnapshot(11, 0), sender="frontend")
    assert [token for token, _, _ in scene.responses()] == [11], "the existing snapshot is up to date"
    assert scene.applier.taker.taking is None


def test_a_request_for_a_future_revision_waits(scene):
    scene.say(entries(1, 300))
    scene.say(TakeSnapshot(9, 299), sender="frontend")
    scene.deliver()
    assert scene.responses() == [] and not scene.files()
    scene.say(entries(301, 301))  # entries 1 and 2 change no key: this is revision 299
    scene.deliver()
    assert [token for token, _, _ in scene.responses()] == [9]


def test_a_request_newer_than_the_snapshot_in_progress_triggers_another(scene):
    scene.say(entries(1, 300), TakeSnapshot(9, 0))
    scene.say(entries(301, 310), TakeSnapshot(10, 305))
    scene.deliver()
    assert [(token, json.loads(body)["index"]) for token, _, body in scene.responses()] == [(9, 300), (10, 310)]


def test_pending_snapshot_requests_are_bounded(scene):
    scene.say(*(TakeSnapshot(token, 1 << 60) for token in range(MAX_REQUESTS + 3)), sender="frontend")
    assert [(token, status) for token, status, _ in scene.responses()] == [(0, REFUSED), (1, REFUSED), (2, REFUSED)]
    assert len(scene.applier.taker.requests) == MAX_REQUESTS


def test_a_frontend_restart_drops_pending_snapshot_requests(scene):
    scene.say(TakeSnapshot(9, 5), sender="frontend")
    scene.applier.on_neighbour_restarted("frontend")
    scene.say(entries(1, 10))
    assert scene.applier.taker.taking is None
