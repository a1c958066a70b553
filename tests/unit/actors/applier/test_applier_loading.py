"""The applier loads a snapshot when it starts, or when the leader's snapshot replaces its state."""

import json

import pytest

from tests.sampling import sampled
from tests.unit.actors.applier_harness import (
    OK,
    VALUE,
    ApplierHarness,
    behind,
    entries,
    files_of,
    machine_after,
    restored,
    taken,
)
from tests.unit.fake_bus import run_batch
from tests.wording import facts
from zraft.actors.applier import reads, snapshot_loader, snapshot_policy
from zraft.actors.applier.snapshot_policy import SnapshotPolicy
from zraft.actors.applier.state_transfer import LOAD_BYTES
from zraft.errors import NodeMustStop
from zraft.messages import (
    Applied,
    Apply,
    Entry,
    EntryKind,
    ReadAt,
    ReadSnapshot,
    Recover,
    RestoreSnapshot,
    SnapshotRead,
    TakeSnapshot,
    WriteSnapshot,
)
from zraft.protocol.codec import Op, Query, decode_result, encode_command, encode_query
from zraft.protocol.wire.peers import pack_entries
from zraft.storage.snapshots.format import SnapshotEncoder, SnapshotHeader

pytestmark = pytest.mark.slow

# ---- loading -------------------------------------------------------------------------------------------------------


def test_an_incarnation_begins_with_the_newest_snapshot():
    scene = ApplierHarness(disk=taken(1_500))
    scene.say(Recover())
    while scene.applier.loader.loading is not None:
        assert not scene.context.taken_for("consensus"), "nothing is announced meanwhile"
        scene.to_writer()
        scene.to_applier()
    assert scene.context.taken_for("consensus") == [Applied(1_500, 1_600, 1)]
    assert scene.applier.machine.state_hash == machine_after(1_500).state_hash
    assert (scene.applier.term, scene.applier.config) == (31, b"the members")
    scene.say(entries(1_501, 1_501))
    assert scene.applier.machine.last_applied == 1_501


def test_the_next_snapshot_inherits_the_loaded_membership_and_term():
    scene = ApplierHarness(disk=taken(20)).begin()
    scene.say(entries(21, 21), TakeSnapshot(9, 0))
    scene.deliver()
    assert sorted(scene.files()) == [20, 21]
    assert restored(scene.files()[21])[0] == (21, 1, b"the members")


@pytest.mark.parametrize("room", [0, 1 << 50])
def test_loading_a_large_snapshot_starts_a_cooldown_if_the_disk_has_room(room, monkeypatch):
    monkeypatch.setattr(snapshot_policy, "LARGE_SNAPSHOT_BYTES", 50_000)
    disk = taken(1_500)
    disk.room = room
    scene = ApplierHarness(SnapshotPolicy(entries=50), disk=disk)
    scene.say(Recover())
    scene.clock.now_ms += 10
    scene.deliver()
    assert scene.applier.taker.snapshot_bytes > 1_000_000
    scene.applier.taker.snapshot_bytes = 100_000  # lowers the log growth that the next snapshot needs
    scene.say(entries(1_501, 1_560))
    assert (scene.applier.taker.taking is None) == bool(room)
    if room:
        assert scene.only_cools_down() and scene.applier.taker.cooldown_until_ms == scene.clock.now_ms + 120
        scene.wake()
        assert scene.applier.taker.taking is not None


def test_the_configured_history_limit_survives_loading():
    scene = ApplierHarness(history_bytes=5_000_000)
    assert scene.applier.machine.history.max_bytes == 5_000_000
    scene = ApplierHarness(disk=taken(30), history_bytes=5_000_000).begin()
    assert (scene.applier.machine.last_applied, scene.applier.machine.history.max_bytes) == (30, 5_000_000)


def test_the_response_counts_every_request_that_it_covers():
    """Otherwise consensus would mistake the first response for the second and send entries twice."""
    scene = ApplierHarness(disk=taken(30))
    scene.say(Recover(), RestoreSnapshot(30))
    scene.deliver()
    assert scene.context.taken_for("consensus") == [Applied(30, 130, 2)]
    assert scene.say(RestoreSnapshot(30)) == [Applied(30, 130, 1)]
    scene.say(entries(31, 31))


def test_requests_from_a_previous_consensus_are_not_counted():
    scene = ApplierHarness(disk=taken(30))
    scene.say(Recover())
    scene.applier.on_neighbour_restarted("consensus")
    scene.say(Recover())
    scene.deliver()
    assert scene.context.taken_for("consensus") == [Applied(30, 130, 1)]


@pytest.mark.parametrize("carried", sampled(range(14), every=7))
def test_loading_survives_a_snapshot_writer_restart(carried):
    scene = ApplierHarness(disk=taken(1_500))
    for _ in range(carried):
        scene.to_writer()
        scene.to_applier()
    scene.restart_writer()
    scene.deliver()
    assert scene.applier.machine.state_hash == machine_after(1_500).state_hash


def test_loading_switches_to_the_newest_snapshot_if_its_file_disappears():
    disk = taken(1_500)
    scene = ApplierHarness(disk=disk)
    scene.to_writer()
    scene.to_applier()
    assert scene.applier.loader.loading is not None and scene.applier.loader.loading.offset > 0
    disk.names = taken(1_600).names
    scene.restart_writer()
    scene.deliver()
    assert scene.applier.machine.last_applied == 1_600
    assert not scene.applier.loader.discarded


def test_reads_wait_until_the_snapshot_is_loaded():
    scene = ApplierHarness(disk=taken(30))
    scene.say(Recover(), ReadAt(25, ((70, encode_query(Query.GET, b"key %06d" % 20)),)))
    assert scene.responses() == []
    scene.deliver()
    [(token, status, body)] = scene.responses()
    assert (token, status, decode_result(body)[1][1]) == (70, OK, VALUE)


# ---- the leader's snapshot replaces the state ----------------------------------------------------------------------


def test_restoring_replaces_the_state_and_frees_the_old_one_in_slices(monkeypatch):
    monkeypatch.setattr(snapshot_loader, "DISCARD_KEYS", 100)
    scene = behind(1_000, 1_500)
    old = scene.applier.machine
    assert scene.say(RestoreSnapshot(1_500)) == []
    left = old.key_count
    while scene.applier.loader.discarded:
        scene.wake()
        assert left - 101 <= old.key_count <= left, "a slice at a time"
        left = old.key_count
    assert left == 0
    scene.deliver()
    assert scene.context.taken_for("consensus") == [Applied(1_500, 1_600, 1)]
    assert scene.applier.machine.state_hash == machine_after(1_500).state_hash


def test_restoring_aborts_the_snapshot_in_progress():
    scene = behind(1_000, 1_500)
    scene.say(TakeSnapshot(9, 998), sender="frontend")
    scene.wake()
    scene.to_writer()
    scene.say(RestoreSnapshot(1_500))
    assert scene.applier.taker.taking is None
    scene.deliver()
    assert scene.applier.machine.last_applied == 1_500
    assert [(token, json.loads(body)["index"]) for token, _, body in scene.responses()] == [(9, 1_500)]
    assert list(scene.files()) == [1_500]


def test_local_reads_wait_while_the_state_is_replaced(monkeypatch):
    monkeypatch.setattr(reads, "MAX_RESPONSE_BYTES", 0)  # one read in each batch
    scene = behind(1_000, 1_500)
    query = encode_query(Query.GET, b"key %06d" % 20)
    scene.say(ReadAt(0, ((70, query), (71, query))), sender="frontend")
    scene.say(RestoreSnapshot(1_500))
    scene.deliver()
    assert scene.responses() == [
        (71, OK, machine_after(1_000).query(query)),
        (70, OK, machine_after(1_500).query(query)),
    ]


def test_restoring_keeps_a_state_that_is_up_to_date():
    scene = behind(1_500, 1_500)
    machine = scene.applier.machine
    assert scene.say(RestoreSnapshot(1_500)) == [Applied(1_500, 1_600, 1)]
    assert scene.applier.machine is machine


def test_restoring_continues_a_load_that_is_recent_enough():
    scene = ApplierHarness(disk=taken(1_500))
    scene.to_writer()
    scene.to_applier()
    loading = scene.applier.loader.loading
    scene.say(Recover(), RestoreSnapshot(1_500))
    scene.say(RestoreSnapshot(1_400))
    assert scene.applier.loader.loading is loading
    scene.deliver()
    assert scene.context.taken_for("consensus") == [Applied(1_500, 1_600, 3)]


def test_restoring_aborts_the_load_of_an_older_snapshot():
    scene = ApplierHarness(disk=taken(1_000))
    scene.to_writer()
    scene.to_applier()
    data = files_of(taken(1_500))[1_500]
    run_batch(scene.writer, ("consensus", WriteSnapshot("n2", 1_500, 31, 0, data, True)))
    restoring = scene.applier.loader.loading.restoring if scene.applier.loader.loading else None
    scene.say(RestoreSnapshot(1_500))
    assert scene.applier.loader.discarded == [restoring], "the partial state is freed incrementally"
    scene.deliver()
    assert scene.applier.machine.last_applied == 1_500
    assert not scene.applier.loader.discarded


def test_stale_chunks_are_ignored():
    scene = ApplierHarness(disk=taken(1_500))
    scene.to_writer()
    [first] = scene.writer_context.taken_for("applier")
    wrong = [SnapshotRead("", 1_500, 7, b"x", 10), SnapshotRead("", 1_500, 1 << 20, b"x", 10)]
    scene.say(*wrong, first, first, SnapshotRead("", 1_400, len(first.data), b"x", 10), sender="snapshot_writer")
    scene.deliver()
    assert scene.applier.machine.state_hash == machine_after(1_500).state_hash
    scene.say(first, sender="snapshot_writer")
    assert scene.applier.machine.last_applied == 1_500


def test_an_undecodable_snapshot_stops_the_node_with_an_explanation():
    """Restarting the applier would not help."""
    encoder = SnapshotEncoder(SnapshotHeader(9, 3, b"the members"))
    data = encoder.begin() + encoder.add(b"\x91\x63") + encoder.finish()
    scene = ApplierHarness()
    with pytest.raises(NodeMustStop, match=facts("9 entries ... version ... decode")):
        scene.say(SnapshotRead("", 9, 0, data, len(data)), sender="snapshot_writer")


def test_snapshots_are_read_in_bounded_chunks():
    scene = ApplierHarness(disk=taken(1_500))
    [ask] = scene.context.taken_for("snapshot_writer")
    assert ask == ReadSnapshot("", 0, 0, LOAD_BYTES)


def test_large_reads_and_a_snapshot_are_interleaved():
    """Both share the actor's single wakeup timer."""
    scene = ApplierHarness().begin()
    big = encode_command(2, 1, 0, Op.SET, b"k", bytes(1_000_000))
    scene.say(entries(1, 2), Apply(3, pack_entries([Entry(1, 100, EntryKind.COMMAND, big)]), ()))
    scene.say(TakeSnapshot(99, 0), sender="frontend")
    scene.say(ReadAt(3, tuple((token, encode_query(Query.GET, b"k")) for token in range(12))))
    scene.deliver()
    assert sorted(token for token, _, _ in scene.responses()) == [*range(12), 99]
    assert list(scene.files()) == [3]
