"""How consensus starts from, sends and receives snapshots, including across restarts of other actors."""

import pytest

from tests.unit.actors.compacted_logs import CONFIG, SHORT, follower, install, leader_with_compacted_log, log, saved
from tests.unit.actors.consensus_harness import (
    NO_SNAPSHOT,
    ConsensusHarness,
    applied_response,
    progress,
    propose,
    stored,
)
from tests.unit.fake_bus import deliver
from tests.wording import facts
from zraft.errors import DataDamaged, NodeMustStop
from zraft.flow.limits import MIN_PEER_WINDOW
from zraft.messages import (
    Append,
    AppendEntries,
    AppendResponse,
    Applied,
    Apply,
    CompactLog,
    Entry,
    EntryKind,
    InstallSnapshot,
    InstallSnapshotResponse,
    ReadSnapshot,
    Recover,
    RestoreSnapshot,
    ServeFrom,
    SnapshotFailed,
    SnapshotRead,
    SnapshotSaved,
    SnapshotWritten,
    WriteSnapshot,
)
from zraft.protocol.wire.peers import unpack_entries

# --- recovery


@pytest.fixture
def scene():
    return follower()


def test_consensus_recovers_from_a_snapshot_and_the_following_log():
    scene = ConsensusHarness(recovered=log(80, 120), applied=100, snapshot=saved(100, older=70))
    raft = scene.raft
    assert (raft.log.base_index, raft.log.last_index, raft.commit_index, raft.applying.applied_index) == (
        80,
        120,
        100,
        100,
    )
    assert list(raft.membership.voters) == ["n1", "n2", "n3"], "the membership comes from the snapshot"
    assert (raft.membership.cluster_id, scene.actor.phase.announcer.cluster_id) == (9, 9)
    scene.tick()
    scene.peers_say(("n2", AppendEntries(raft.current_term, 120, 3, 110, ())))
    assert [(apply.first_index, len(unpack_entries(apply.entries))) for apply in scene.apply()] == [(101, 10)]


# ---- the applier's answers -----------------------------------------------------------------------------------------


def test_a_snapshot_from_the_leader_resets_the_log_and_the_state(scene):
    install(scene, 100)
    sent = scene.taken()
    [append] = [message for to, message in sent if type(message) is Append]
    assert append.reset == (100, 3)
    assert ("applier", RestoreSnapshot(100)) in sent
    assert not scene.raft.applying.is_ready
    scene.say("applier", progress(5))
    assert scene.raft.applying.applied_index == 5
    scene.say("applier", applied_response(100))
    assert scene.raft.applying.applied_index == 100 and scene.raft.applying.is_ready


def replicate(scene):
    """Replicate two entries after index 100, and return the first index of each resulting Apply."""
    entries = (Entry(5, 0, EntryKind.COMMAND, b"x"), Entry(5, 0, EntryKind.COMMAND, b"y"))
    scene.peers_say(("n2", AppendEntries(5, 100, 3, 102, entries)))
    scene.sync()
    return [apply.first_index for apply in scene.context.taken_for("applier") if type(apply) is Apply]


def test_a_superseded_applier_response_releases_no_entries():
    """Recover and RestoreSnapshot are both outstanding. The applier may respond to them together or separately."""
    for answers in (
        [applied_response(100), applied_response(100)],
        [applied_response(5), applied_response(100)],
        [applied_response(100)._replace(responds_to=2)],
    ):
        scene = follower()
        scene.restarted("applier")
        install(scene, 100)
        assert scene.context.taken_for("applier") == [Recover(), ServeFrom(0), RestoreSnapshot(100)]
        handed = []
        for answer in answers:
            handed += replicate(scene)
            scene.say("applier", answer)
            handed += [getattr(message, "first_index", message) for message in scene.context.taken_for("applier")]
        assert handed == [101], answers


def test_an_applier_response_in_the_same_batch_as_a_new_snapshot_is_stale(scene):
    scene.restarted("applier")
    deliver(scene.actor, "snapshot_writer", saved(100, "n2"))
    deliver(scene.actor, "applier", applied_response(100))
    scene.actor.end_batch()
    assert scene.context.taken_for("applier") == [Recover(), ServeFrom(0), RestoreSnapshot(100)]
    assert replicate(scene) == []
    scene.say("applier", applied_response(100))
    assert [message.first_index for message in scene.context.taken_for("applier")] == [101]


def test_an_applier_that_dies_while_it_restores_is_asked_again(scene):
    install(scene, 100)
    scene.taken()
    scene.restarted("applier")
    assert scene.context.taken_for("applier") == [Recover(), ServeFrom(0)]
    scene.say("applier", applied_response(60))  # the newest was damaged
    assert scene.context.taken_for("applier") == [RestoreSnapshot(100)]
    scene.say("applier", applied_response(100))
    assert replicate(scene) == [101]


@pytest.mark.parametrize("news_first", [True, False])
def test_a_new_applier_may_know_of_a_snapshot_before_consensus_does(scene, news_first):
    """The applier has loaded a snapshot that was just saved. This must not be mistaken for a lost log."""
    scene.restarted("applier")
    scene.say("applier", applied_response(100))
    assert scene.context.taken_for("snapshot_writer") == [ReadSnapshot("", 0, 100, 1)]
    news, answer = saved(100, "n2"), SnapshotRead("", 100, 100, b"x", 1_000)
    if news_first:
        scene.say("snapshot_writer", news)
        scene.say("snapshot_writer", answer)
    else:  # snapshot_writer crashes before announcing the snapshot, so its successor does
        scene.restarted("snapshot_writer")
        assert scene.context.taken_for("snapshot_writer") == [Recover(), ReadSnapshot("", 0, 100, 1)]
        scene.say("snapshot_writer", saved(100), answer)
    assert scene.context.taken_for("applier")[1:] == [ServeFrom(0), RestoreSnapshot(100)]
    scene.say("applier", applied_response(100))
    assert replicate(scene) == [101]


def test_losing_applied_entries_from_disk_stops_the_node(scene):
    scene.restarted("applier")
    scene.say("applier", applied_response(100))
    with pytest.raises(NodeMustStop, match=facts("100 ... applied ... log ... 5")):
        scene.say("snapshot_writer", saved(3), SnapshotRead("", 3, 100, b"x", 1_000))


# ---- a snapshot from the leader ------------------------------------------------------------------------------------


def chunk(offset, size, data, index=100, term=5):
    return InstallSnapshot(term, index, 3, offset, size, data)


def test_chunks_go_to_the_snapshot_writer_and_acknowledgments_to_the_leader(scene):
    scene.peers_say(("n2", chunk(0, 10, b"abcdef")), ("n2", chunk(6, 10, b"ghij")))
    assert scene.context.taken_for("snapshot_writer") == [
        WriteSnapshot("n2", 100, 3, 0, b"abcdef", False, file_bytes=10),
        WriteSnapshot("n2", 100, 3, 6, b"ghij", True, file_bytes=10),
    ]
    scene.say("snapshot_writer", SnapshotWritten("n2", 100, 6))
    assert scene.to_peers() == [("n2", InstallSnapshotResponse(5, 100, 6))]
    install(scene, 100)
    assert scene.to_peers() == [("n2", AppendResponse(5, True, 100, 0, 0))]


def test_chunks_are_dropped_before_recovery():
    scene = ConsensusHarness(recovered=None)
    scene.peers_say(("n2", chunk(0, 10, b"abcdef")))
    answers = SnapshotWritten("n2", 100, 6), SnapshotRead("n2", 100, 0, b"x", 1), SnapshotFailed("n2", 100, "no space")
    scene.say("snapshot_writer", *answers)
    assert scene.taken() == []


def test_a_lost_log_reset_is_resent_to_a_restarted_log_writer(scene):
    install(scene, 100)
    scene.taken()
    scene.restarted("log_writer")
    scene.say("log_writer", stored(5, term=5))
    [write] = scene.writes()
    assert (write.reset, write.hard_state) == ((100, 3), (5, None))
    scene.restarted("log_writer")
    scene.say("log_writer", log(100, 100, term=5))
    assert [write.reset for write in scene.writes()] == [None], "a durable reset is not repeated"


# ---- a snapshot for a follower -------------------------------------------------------------------------------------


def test_a_follower_that_needs_compacted_entries_is_sent_the_snapshot():
    scene = leader_with_compacted_log()
    assert scene.context.taken_for("snapshot_writer") == [ReadSnapshot("n3", 100, 0, MIN_PEER_WINDOW // 2)]
    scene.say("snapshot_writer", SnapshotRead("n3", 100, 0, b"x" * 1_000, 1_000))
    assert ("n3", InstallSnapshot(5, 100, 3, 0, 1_000, b"x" * 1_000)) in scene.to_peers()
    scene.peers_say(("n3", InstallSnapshotResponse(5, 100, 1_000)))
    scene.peers_say(("n3", AppendResponse(5, True, 100, 0, 0)))
    sent = [(peer, m.prev_log_index, len(m.entries)) for peer, m in scene.to_peers() if type(m) is AppendEntries]
    assert sent == [("n3", 100, 21)]


def test_the_log_is_compacted_up_to_the_older_snapshot_once_followers_catch_up():
    scene = ConsensusHarness(settings=SHORT).lead()
    for number in range(20):
        scene.say("frontend", propose(number))
    scene.commit_all()
    for index, older in ((8, 0), (16, 8)):
        scene.say("snapshot_writer", SnapshotSaved("", index, 1, CONFIG, 1_000, older))
    assert scene.raft.log.base_index == 0, "n3 is still active and has acknowledged nothing"
    scene.peers_say(("n3", AppendResponse(1, True, 21, 0, 0)))
    scene.taken()
    scene.say("snapshot_writer", SnapshotSaved("", 20, 1, CONFIG, 1_000, 16))
    assert scene.context.taken_for("log_writer") == [CompactLog(16)]
    assert scene.raft.log.base_index == 16


def test_a_corrupt_snapshot_needs_a_repair_only_if_the_applier_needs_it():
    scene = ConsensusHarness(recovered=log(80, 120), applied=100, snapshot=saved(100, older=90))
    scene.say("snapshot_writer", NO_SNAPSHOT._replace(index=60))
    assert scene.actor.status()["role"] == "follower"
    scene.actor.on_neighbour_restarted("applier")
    with pytest.raises(DataDamaged, match=facts("snapshot ... 100")):
        scene.say("applier", Applied(60, 0, 1))
