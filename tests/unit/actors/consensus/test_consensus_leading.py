"""Consensus keeps telling the frontend that it leads, for as long as it would notice a successor."""

import pytest

from tests.unit.actors.consensus_harness import ConsensusHarness
from zraft.actors.frontend.leadership import GRACE_MS
from zraft.client.core.routing.question import REPEAT_AFTER_SECONDS
from zraft.messages import HeartbeatResponse, LeaderChanged, Leading
from zraft.raft import Settings


def confirmations(scene):
    return [message.until_ms for message in scene.context.taken_for("frontend") if type(message) is Leading]


def hear_from_n2(scene):
    scene.peers_say(("n2", HeartbeatResponse(1, 0)))


@pytest.mark.parametrize("heartbeat_ms", [50, 2_000])
def test_each_confirmation_comes_well_before_the_previous_one_ends(heartbeat_ms):
    scene = ConsensusHarness(settings=Settings((3 * heartbeat_ms, 6 * heartbeat_ms), heartbeat_ms))
    scene.elect()
    ends_ms = confirmations(scene)
    for _ in range(40):
        scene.commit_all()
        hear_from_n2(scene)
        scene.tick(heartbeat_ms)
        assert scene.clock.now_ms + 250 <= ends_ms[-1]
        ends_ms += confirmations(scene)
    assert len(ends_ms) <= 1 + 40 * heartbeat_ms // 250


def test_the_only_voter_needs_no_further_confirmation():
    """It serves without ticks, and no peer message could confirm it."""
    scene = ConsensusHarness(1)
    while scene.raft.leader is None:
        scene.tick()
        scene.sync()
    assert confirmations(scene)[-1] > scene.clock.now_ms + 10**12


def test_a_new_leader_is_confirmed_before_it_is_announced_and_for_less_than_a_retry_takes():
    scene = ConsensusHarness()
    scene.elect()
    leading, changed = scene.context.taken_for("frontend")[-2:]
    assert changed == LeaderChanged("n1")
    assert 0 < leading.until_ms - scene.clock.now_ms < 1000 * REPEAT_AFTER_SECONDS - GRACE_MS


def test_peer_messages_confirm_a_leader_without_ticks_but_requests_do_not():
    scene = ConsensusHarness().lead()
    scene.clock.now_ms += 1_000
    scene.say("frontend")
    assert not confirmations(scene)
    hear_from_n2(scene)
    assert confirmations(scene)


def test_confirmations_do_not_fill_the_mailbox_of_a_hung_frontend():
    scene = ConsensusHarness().lead()
    scene.context.full_mailboxes.add("frontend")
    scene.clock.now_ms += 1_000
    hear_from_n2(scene)
    assert not confirmations(scene)


def test_a_follower_confirms_nothing():
    scene = ConsensusHarness()
    scene.tick(1_000)
    assert not confirmations(scene)
