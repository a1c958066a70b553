"""What an actor has noted about another one ends with an error, a restart, a new term or a replaced log."""

import pytest

from tests.unit.actors.applier_harness import ApplierHarness, entries
from tests.unit.actors.compacted_logs import SHORT, follower, install, log, saved
from tests.unit.actors.consensus_harness import NO_SNAPSHOT, ConsensusHarness, applied_response, stored
from tests.unit.actors.log_writer_harness import LogWriterHarness, append
from zraft.actors.applier.snapshot_policy import SnapshotPolicy
from zraft.errors import DataDamaged, ImpossibleState
from zraft.messages import (
    AppendResponse,
    Applied,
    Apply,
    Entry,
    EntryKind,
    Heartbeat,
    LogDamaged,
    LogRead,
    ReadLog,
    ReadSnapshot,
    Recover,
    RestoreSnapshot,
    SnapshotFailed,
    SnapshotRead,
    TakeSnapshot,
)
from zraft.protocol.codec import Op, encode_command
from zraft.protocol.wire.peers import pack_entries


def test_a_starting_consensus_forgets_the_response_of_a_dead_log_writer():
    scene = ConsensusHarness(recovered=None)
    scene.say("log_writer", stored(5))
    scene.restarted("log_writer")
    scene.say("snapshot_writer", NO_SNAPSHOT)
    assert scene.taken() == [("log_writer", Recover())] and scene.raft is None
    scene.say("log_writer", stored(6))
    assert scene.raft.log.last_index == 6


def test_a_recovered_log_that_nobody_awaits_is_not_taken_for_a_restart():
    with pytest.raises(ImpossibleState, match="while writes were running"):
        follower().say("log_writer", stored(5))


def test_the_next_lease_expiry_is_reported_again_in_a_new_term():
    def reported(term, kind, data):
        entry = Apply(scene.applier.machine.last_applied + 1, pack_entries([Entry(term, 1_000, kind, data)]), ())
        return [message.lease_ends_ms for message in scene.say(entry) if type(message) is Applied]

    scene = ApplierHarness().begin()
    reported(1, EntryKind.CONFIG, b'{"level": 2}')
    reported(1, EntryKind.COMMAND, encode_command(0, 0, 0, Op.OPEN_SESSION))
    assert reported(1, EntryKind.COMMAND, encode_command(2, 1, 0, Op.GRANT, 7, 5_000)) == [6_000]
    assert [reported(term, EntryKind.NOOP, b"") for term in (1, 3, 3)] == [[], [6_000], []]


def test_the_delay_after_a_failed_snapshot_ends_with_the_next_attempt():
    scene = ApplierHarness(SnapshotPolicy(bytes=100_000)).begin()
    scene.say(entries(1, 300))
    scene.say(SnapshotFailed("", 300, "no space"), sender="snapshot_writer")
    scene.say(TakeSnapshot(9, 0), sender="frontend")
    scene.deliver()
    assert list(scene.files()) == [300]
    scene.applier.taker.snapshot_bytes = 1_000  # as if the entries were overwrites
    scene.say(entries(301, 420))
    assert scene.applier.status()["taking_snapshot"] == 420


def test_the_barrier_for_an_earlier_snapshot_does_not_release_a_later_response():
    """Consensus would take the applier's index for proof that its disk has lost entries."""
    scene = follower()
    for index in (100, 200):
        scene.restarted("applier")
        scene.say("applier", applied_response(index))
    scene.say("snapshot_writer", SnapshotRead("", 100, 100, b"x", 1_000))
    scene.say("snapshot_writer", saved(200, "n2"), SnapshotRead("", 200, 200, b"x", 1_000))
    assert scene.context.taken_for("applier")[-1] == RestoreSnapshot(200)


# --- reads of the log


def on_disk_only(applied):
    """Return a node whose log has the entries 81 to 120, but only the last one in memory."""
    recovered = log(80, 120)._replace(tail=log(119, 120).tail)
    return ConsensusHarness(recovered=recovered, applied=applied, snapshot=saved(100, older=80), settings=SHORT)


def log_reads(scene):
    return [(each.peer, each.first_index) for each in scene.context.taken_for("log_writer") if type(each) is ReadLog]


@pytest.mark.parametrize("cause", ["damage", "snapshot"])
def test_a_follower_gets_a_snapshot_once_the_entries_that_could_not_be_read_are_compacted(cause):
    scene = on_disk_only(applied=120)
    scene.elect("n2")
    scene.peers_say(("n2", AppendResponse(5, True, 121, 0, 0)), ("n3", AppendResponse(5, False, 120, 0, 86)))
    assert log_reads(scene) == [("n3", 85)]
    scene.say("log_writer", LogRead("n3", 85, (), "corrupt"))
    assert log_reads(scene) == [], "it does not spin"
    if cause == "damage":
        scene.say("log_writer", LogDamaged(85))
    else:  # it removes the damage before the log writer reports that
        scene.raft.leader.progress["n3"].last_contact_ms -= 1_000
        scene.say("snapshot_writer", saved(110, older=100))
    assert [each.reader for each in scene.context.taken_for("snapshot_writer") if type(each) is ReadSnapshot] == ["n3"]


def test_a_failed_read_of_entries_that_cannot_be_compacted_is_repeated():
    """A restarted leader cannot commit them without this follower, and the error may have passed."""
    scene = on_disk_only(applied=100)
    scene.elect("n2")
    scene.peers_say(("n3", AppendResponse(5, False, 120, 0, 106)))
    assert log_reads(scene) == [("n3", 105)]
    scene.say("log_writer", LogRead("n3", 105, (), "corrupt"), LogDamaged(120))
    assert log_reads(scene) == [("n3", 105)]


def test_the_response_to_an_earlier_read_causes_no_further_read():
    scene = on_disk_only(applied=120)
    scene.elect("n2")
    scene.peers_say(("n3", AppendResponse(5, False, 120, 0, 86)))
    scene.say("log_writer", LogRead("n3", 110, log(109, 112).tail))  # for an earlier term of this leader
    assert log_reads(scene) == [("n3", 85)]


@pytest.mark.parametrize("is_replaced", [False, True])
def test_damaged_entries_need_a_repair_only_if_the_applier_still_needs_them(is_replaced):
    scene = on_disk_only(applied=100)
    scene.peers_say(("n2", Heartbeat(4, 120, 0)))
    assert log_reads(scene) == [(None, 101)]
    damaged = LogRead(None, 101, (), "corrupt")
    if is_replaced:
        install(scene, 200)
        scene.say("log_writer", damaged)
        scene.say("applier", applied_response(200))
        assert scene.raft.applying.is_ready
    else:
        with pytest.raises(DataDamaged, match="corrupt"):
            scene.say("log_writer", damaged)


def test_a_read_from_before_the_start_of_the_log_finds_nothing():
    scene = LogWriterHarness()
    scene.say(append(1, 101, term=4, reset=(100, 4)))
    assert scene.say(ReadLog("n3", 100, 1_000)) == [("consensus", LogRead("n3", 100, ()))]
