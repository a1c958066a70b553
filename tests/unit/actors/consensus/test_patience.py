"""How long a leader waits for its preferred follower before it turns to the other one."""

import pytest

from tests.unit.actors.consensus_harness import ConsensusHarness, propose
from zraft.messages import AppendEntries, AppendResponse, Heartbeat, Read

MIN_MS = 10


@pytest.fixture
def scene():
    """A leader under steady writes, which prefers n2."""
    scene = ConsensusHarness().lead()
    scene.peers_say(("n3", AppendResponse(1, True, 1, 0, 0)))
    quorum = scene.raft.leader.preferred_quorum
    quorum.members, quorum.batched, quorum.batched_index = ("n2",), ("n3",), 1
    scene.taken()
    return scene


def receivers(scene, kind):
    return [peer for peer, message in scene.to_peers() if type(message) is kind]


@pytest.mark.parametrize(("request_", "kind"), [(propose(1), AppendEntries), (Read(((1, b"q"),)), Heartbeat)])
def test_a_silent_follower_delays_a_request_by_a_fifth_of_a_heartbeat_interval(scene, request_, kind):
    scene.say("frontend", request_)
    assert receivers(scene, kind) == ["n2"] and scene.actor.wakeup_ms == scene.clock.now_ms + MIN_MS
    scene.wake()
    assert "n3" in receivers(scene, kind) and scene.actor.wakeup_ms is None


def test_further_writes_do_not_extend_the_wait(scene):
    due_ms = scene.clock.now_ms + MIN_MS
    scene.say("frontend", propose(1))
    scene.clock.now_ms += 5
    scene.say("frontend", propose(2))
    assert scene.actor.wakeup_ms == due_ms


@pytest.mark.parametrize(("took_ms", "allowed_ms"), [(1, MIN_MS), (18, 36)])
def test_a_follower_gets_twice_the_time_of_its_last_response(scene, took_ms, allowed_ms):
    scene.say("frontend", propose(1))
    scene.clock.now_ms += took_ms
    scene.commit_all()
    assert scene.actor.wakeup_ms is None
    scene.clock.now_ms += 7
    scene.say("frontend", propose(2))
    assert scene.actor.wakeup_ms == scene.clock.now_ms + allowed_ms
