"""A follower acknowledges each write at once, but applies in batches."""

import pytest

from tests.unit.actors.consensus_harness import ConsensusHarness, stored
from zraft.actors.consensus.running import APPLY_INTERVAL_MS
from zraft.messages import (
    AppendEntries,
    AppendResponse,
    Entry,
    EntryKind,
    Heartbeat,
    RequestVote,
    TimeoutNow,
    VoteResponse,
)
from zraft.protocol.wire.peers import unpack_entries

TERM = 4


@pytest.fixture
def scene():
    """A follower of n2 that has just applied entry 3."""
    scene = ConsensusHarness(recovered=stored(3))
    scene.tick()
    scene.peers_say(("n2", Heartbeat(TERM, 3, 1)))
    assert applied(scene) == [3]
    return scene


def applied(scene):
    """Apply what the applier was sent, and return the number of entries in each message."""
    return [len(unpack_entries(message.entries)) for message in scene.apply()]


def replicate(scene, data=b"x"):
    """Have the leader send an entry that is already committed."""
    log = scene.raft.log
    entries = (Entry(TERM, 0, EntryKind.COMMAND, data),)
    scene.peers_say(("n2", AppendEntries(TERM, log.last_index, log.last_term, log.last_index + 1, entries)))
    assert scene.sync() == [("n2", AppendResponse(TERM, True, log.last_index, 0, 0))]


def test_entries_are_collected_until_the_interval_has_passed(scene):
    due_ms = scene.clock.now_ms + APPLY_INTERVAL_MS
    for _ in range(5):
        replicate(scene)
    scene.tick(APPLY_INTERVAL_MS - 1)
    assert applied(scene) == [] and scene.actor.wakeup_ms == due_ms
    scene.wake()
    assert applied(scene) == [5] and scene.actor.wakeup_ms == scene.raft.latest_tick_ms


def test_a_backlog_is_applied_without_pauses(scene):
    for _ in range(40):
        replicate(scene, bytes(100_000))
    scene.tick(APPLY_INTERVAL_MS)
    assert [len(applied(scene)) for _ in range(3)] == [16, 16, 8]


def test_a_new_leader_applies_at_once(scene):
    replicate(scene)
    scene.peers_say(("n2", TimeoutNow(TERM)))
    scene.sync()
    scene.peers_say(("n3", VoteResponse(TERM + 1, True, False)))
    assert scene.raft.leader is not None and applied(scene) == [1]


def test_a_follower_awaits_only_the_writes_of_its_term_and_vote(scene):
    entries = (Entry(TERM, 0, EntryKind.COMMAND, b"x"),)
    scene.peers_say(("n2", AppendEntries(TERM, 3, 3, 3, entries)))
    scene.peers_say(("n3", RequestVote(TERM + 1, 4, TERM, False, True)))
    assert [write.is_awaited for write in scene.writes()] == [False, True]
