"""A partial snapshot file is continued only with the same file, and does not outlast its sender's interest."""

import pytest

from tests.unit.actors.compacted_logs import follower, leader_with_compacted_log
from tests.unit.actors.compacted_logs import saved as saved_by_consensus
from tests.unit.actors.snapshot_writer_harness import FULL, Scene, chunks, snapshot
from zraft.messages import (
    CpuSample,
    HeartbeatResponse,
    InstallSnapshot,
    InstallSnapshotResponse,
    MeasureVolume,
    ReadSnapshot,
    SnapshotRead,
    SnapshotSaved,
)

LONG, SHORT = snapshot(7, size=2_000), snapshot(7, size=300)


@pytest.fixture
def scene():
    return Scene()


def sent_by(source, data):
    return [chunk._replace(file_bytes=len(data) if source else 0) for chunk in chunks(7, source, data=data)]


def partial_files(scene):
    kinds = sorted(name.rpartition(".")[2] for name in scene.disk.names if "unfinished" in name)
    assert kinds == sorted(scene.actor.status()["snapshots_unfinished"])
    return kinds


def fail(scene, index, source):
    scene.disk.fail("write", FULL)
    scene.say(chunks(index, source)[0])
    scene.disk.heal()
    assert "no space" in error(scene)


def error(scene):
    return scene.actor.status()["snapshot_error"]


# --- the receiver


@pytest.mark.parametrize(("first", "second"), [(LONG, SHORT), (SHORT, LONG)], ids=["shorter", "longer"])
@pytest.mark.parametrize("sources", [("n2", "n3"), ("n2", "n2"), ("", "")])
def test_another_file_of_the_same_index_starts_over(scene, sources, first, second):
    scene.say(*sent_by(sources[0], first)[:-1])
    _, response = scene.say(*sent_by(sources[1], second))[-1]
    assert (type(response), response.size) == (SnapshotSaved, len(second))
    assert scene.disk.names["/data/0000000000000007.snapshot"].view == second


def test_a_transfer_ends_when_the_log_has_reached_its_index(scene):
    scene.say(chunks(7)[0], chunks(5, "")[0], MeasureVolume(6))
    assert partial_files(scene) == ["local", "received"]
    scene.say(MeasureVolume(7))
    assert partial_files(scene) == ["local"]


def test_the_error_of_a_transfer_ends_when_the_log_has_reached_its_index(scene):
    fail(scene, 7, "n2")
    scene.say(MeasureVolume(6), *chunks(5, ""))
    assert error(scene), "the node still needs that snapshot"
    scene.say(MeasureVolume(7))
    assert not error(scene)


def test_consensus_tells_the_snapshot_writer_how_far_its_log_has_come():
    scene = follower(5)
    scene.say("election_timer", CpuSample(0, 0))
    assert scene.context.taken_for("snapshot_writer") == [MeasureVolume(5)]


def test_a_successful_transfer_ends_the_error_even_of_a_later_snapshot(scene):
    fail(scene, 9, "n2")
    scene.say(*chunks(7, "n3"))
    assert not error(scene)


@pytest.mark.parametrize(("abandoned", "finished"), [("", "n2"), ("n2", "")])
def test_a_saved_snapshot_ends_an_attempt_at_an_older_one(scene, abandoned, finished):
    fail(scene, 7, abandoned)
    scene.say(chunks(7, abandoned)[0], *chunks(8, finished))
    assert (partial_files(scene), error(scene)) == ([], "")


def test_a_restart_of_the_applier_ends_its_attempt(scene):
    fail(scene, 7, "")
    scene.say(chunks(7, "")[0], chunks(9)[0])
    scene.actor.on_neighbour_restarted("applier")
    assert (partial_files(scene), error(scene)) == (["received"], "")


# --- the sender


@pytest.mark.parametrize(
    ("capacity", "free_bytes", "has_failed", "is_closed"),
    [(1 << 30, 1_000, False, False), (0, 0, False, False), (1 << 30, 100, False, True), (1 << 30, 1_000, True, True)],
)
def test_a_deleted_snapshot_that_nobody_reads_gives_up_its_room_if_the_next_one_does_not_fit(
    scene, capacity, free_bytes, has_failed, is_closed
):
    def can_read():
        return scene.say(ReadSnapshot("n3", 5, 100, 100))[-1][1].size > 0

    scene.disk.capacity, scene.disk.room = capacity, free_bytes
    for index in (5, 10, 20):
        scene.say(*chunks(index))
        assert can_read()
    if has_failed:
        fail(scene, 30, "")
    scene.say(MeasureVolume())
    assert can_read(), "a transfer that makes progress continues"
    scene.say(MeasureVolume(), MeasureVolume())
    assert can_read() != is_closed


def reads(scene):
    return [(read.index, read.offset) for read in scene.context.taken_for("snapshot_writer")]


def test_a_transfer_keeps_its_snapshot_until_it_must_start_over():
    scene = leader_with_compacted_log()
    scene.peers_say(("n3", InstallSnapshotResponse(5, 100, 400)))
    scene.say("snapshot_writer", saved_by_consensus(110, older=100))
    assert reads(scene) == [(100, 0)]
    while not scene.raft.leader.progress["n3"].snapshot_probed:
        scene.tick()
        scene.peers_say(("n2", HeartbeatResponse(5, 0)), ("n3", HeartbeatResponse(5, 0)))
    scene.peers_say(("n3", InstallSnapshotResponse(5, 100, 0)))
    assert reads(scene) == [(110, 0)]


def test_a_transfer_starts_over_if_its_snapshot_was_taken_again_with_another_size():
    scene = leader_with_compacted_log()
    scene.taken()
    scene.say("snapshot_writer", saved_by_consensus(90), saved_by_consensus(100, older=90)._replace(size=700))
    response = SnapshotRead("n3", 100, 0, b"x" * 700, 700)
    scene.say("snapshot_writer", response)
    assert (reads(scene), scene.to_peers()) == ([(100, 0)], [])
    scene.say("snapshot_writer", response)
    assert scene.to_peers() == [("n3", InstallSnapshot(5, 100, 3, 0, 700, b"x" * 700))]


def test_only_the_applier_falls_back_to_the_older_snapshot():
    """A backup must not silently be older than the snapshot that it has asked for."""
    for sender, index in (("applier", 5), ("frontend", 0)):
        scene = Scene()
        scene.say(*chunks(5), *chunks(9))
        scene.disk.names["/data/0000000000000009.snapshot"].view[3] ^= 1
        [response] = [each for to, each in scene.say(ReadSnapshot("", 0, 0, 100), sender=sender) if to == sender]
        assert (response.index, response.data) == (index, snapshot(5)[:100] if index else b"")
