"""When the commit index is stored and used (hint-is-committed), and when it is recent (stale-is-not-ancient)."""

import pytest

from tests.unit.actors.consensus_harness import ConsensusHarness, applied_response, propose, stored
from zraft.actors.consensus.commit_hint import SAVE_INTERVAL_MS
from zraft.messages import (
    AppendEntries,
    AppendResponse,
    Damaged,
    Entry,
    EntryKind,
    HandedOver,
    HandOver,
    Heartbeat,
    LogPosition,
    SaveCommit,
    ServeFrom,
    SnapshotSaved,
)
from zraft.protocol.wire.peers import unpack_entries

LEADERLESS = ServeFrom(0, is_leaderless=True)
NOOP = Entry(4, 0, EntryKind.NOOP, b"")


def restarted(hint, **options):
    """Return a node in term 4 with 10 entries of term 3."""
    return ConsensusHarness(recovered=stored(10)._replace(commit_hint=hint and LogPosition(*hint)), **options)


def sent(scene, kind):
    """Return and drop the messages of one type."""
    found = [message for _, message in scene.context.sent if type(message) is kind]
    scene.context.sent[:] = [each for each in scene.context.sent if type(each[1]) is not kind]
    return found


def saved(scene):
    return [tuple(message.position) for message in sent(scene, SaveCommit)]


def test_a_node_applies_up_to_its_hint_without_a_leader():
    scene = restarted((7, 3))
    assert sent(scene, ServeFrom) == [ServeFrom(7)]
    assert [(run.first_index, len(unpack_entries(run.entries))) for run in scene.apply()] == [(1, 7)]


@pytest.mark.parametrize("hint", [None, (7, 2), (7, 4), (11, 3)])
def test_a_hint_that_the_log_does_not_have_is_ignored(hint):
    scene = restarted(hint)
    scene.tick()
    assert (sent(scene, ServeFrom), saved(scene), scene.apply(), scene.raft.commit_index) == ([LEADERLESS], [], [], 0)


@pytest.mark.parametrize(("hint", "expected"), [((2, 3), ServeFrom(5)), (None, LEADERLESS)])
def test_a_snapshot_is_recent_only_if_it_covers_a_hint(hint, expected):
    config = unpack_entries(stored(1).tail[0][3])[0].data
    scene = restarted(hint, snapshot=SnapshotSaved("", 5, 3, config, 100, 0), applied=5)
    assert sent(scene, ServeFrom) == [expected]


def test_a_node_without_a_hint_must_reach_a_commit_index_of_the_current_term():
    scene = restarted(None)
    scene.tick()
    scene.peers_say(("n2", Heartbeat(4, 5, 1)))  # the leader has restarted too
    scene.peers_say(("n2", AppendEntries(4, 10, 3, 12, (NOOP,))))
    scene.sync()
    assert (sent(scene, ServeFrom), saved(scene)) == ([LEADERLESS, ServeFrom(0)], [])
    scene.peers_say(("n2", AppendEntries(4, 11, 4, 12, (NOOP,))))
    assert (sent(scene, ServeFrom), saved(scene)) == ([], [])  # it is not durable yet
    scene.sync()
    assert (sent(scene, ServeFrom), saved(scene)) == ([ServeFrom(12)], [(12, 4)])


def test_a_follower_whose_disk_always_trails_the_leader_becomes_recent():
    scene = restarted(None)
    scene.tick()
    for last in range(10, 14):  # the majority commits each entry before this node has it
        scene.peers_say(("n2", AppendEntries(4, last, 3 if last == 10 else 4, last + 2, (NOOP,))))
        scene.sync()
    assert sent(scene, ServeFrom) == [LEADERLESS, ServeFrom(0), ServeFrom(12)]


def test_a_joining_node_that_loses_its_leader_halfway_serves_nothing_and_stores_no_hint():
    scene = restarted(None)
    scene.peers_say(("n2", AppendEntries(4, 10, 3, 500, (NOOP,))))
    scene.sync()
    scene.tick(60_000)
    scene.say("supervisor", HandOver())
    assert (scene.raft.commit_index, sent(scene, ServeFrom)[-2:], saved(scene)) == (11, [ServeFrom(0), LEADERLESS], [])


def test_the_hint_is_saved_lazily_and_at_a_stop():
    scene = ConsensusHarness(size=1).lead()
    scene.say("frontend", propose(1))
    scene.sync()
    scene.tick()
    assert saved(scene) == []
    scene.tick(SAVE_INTERVAL_MS)
    assert saved(scene) == [(2, 1)]
    scene.say("frontend", propose(2))
    scene.sync()
    scene.taken()
    scene.say("supervisor", HandOver())
    assert scene.taken() == [("log_writer", SaveCommit(LogPosition(3, 1))), ("log_writer", HandedOver())]


def test_the_hint_names_only_an_entry_that_is_committed_and_on_the_disk():
    scene = ConsensusHarness().lead()
    scene.say("frontend", propose(1))
    scene.peers_say(*((peer, AppendResponse(1, True, 2, 0, 0)) for peer in ("n2", "n3")))
    scene.tick(SAVE_INTERVAL_MS)
    assert (scene.raft.commit_index, saved(scene)) == (2, [])
    scene.say("frontend", propose(2))
    scene.sync()
    scene.tick()
    assert saved(scene) == [(2, 1)]


def test_restarted_actors_are_told_again():
    scene = restarted((7, 3))
    scene.tick()
    scene.peers_say(("n2", Heartbeat(4, 9, 1)))
    scene.tick(SAVE_INTERVAL_MS)
    scene.taken()
    scene.restarted("applier")
    scene.say("applier", applied_response(0))
    assert sent(scene, ServeFrom) == [ServeFrom(9)]
    scene.restarted("log_writer")
    scene.tick(SAVE_INTERVAL_MS)
    assert saved(scene) == [(9, 3)]


def test_a_damaged_node_ends_stale_reads():
    scene = ConsensusHarness(recovered=Damaged("a segment is missing", "", 9, 77, 78, ()))
    assert sent(scene, ServeFrom) == [LEADERLESS]
