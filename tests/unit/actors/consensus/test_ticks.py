"""A follower that hears its leader needs no timer, and still begins an election on time."""

import pytest

from tests.unit.actors.consensus_harness import ConsensusHarness, stored
from zraft.messages import Arm, Heartbeat, Tick
from zraft.raft import Settings

TERM = 4


def following(timeout_ms=200):
    scene = ConsensusHarness(recovered=stored(3), settings=Settings((timeout_ms, timeout_ms)))
    scene.tick()
    scene.peers_say(("n2", Heartbeat(TERM, 3, 0)))
    scene.sync()
    assert scene.context.taken_for("election_timer") == [Arm(25), Arm(None)]
    return scene


def hear_after(scene, passed_ms):
    scene.clock.now_ms += passed_ms
    scene.peers_say(("n2", Heartbeat(TERM, 3, 0)))


def wait_for_campaign(scene):
    """Run both timers of a follower whose leader is silent, and return how long it takes to campaign."""
    began_ms = scene.clock.now_ms
    while scene.actor.phase.ticks.interval_ms is None:
        scene.wake()
    assert scene.raft.leader_id == "n2", "only election_timer may start an election"
    while scene.raft.leader_id == "n2":
        scene.tick(scene.actor.phase.ticks.interval_ms)
    return scene.clock.now_ms - began_ms


@pytest.mark.parametrize("interval_ms", [1, 50, 70])
def test_the_leaders_messages_advance_a_followers_clock_without_any_wakeup(interval_ms):
    scene = following()
    for _ in range(100):
        assert scene.actor.wakeup_ms > scene.clock.now_ms + min(interval_ms, 37)
        hear_after(scene, interval_ms)
        assert scene.clock.now_ms - scene.raft.now_ms < 50
    assert scene.context.taken_for("election_timer") == []


def test_one_wakeup_between_two_heartbeats_does_not_cause_another():
    scene = following()
    hear_after(scene, 30)
    next_heartbeat_ms = scene.clock.now_ms + 50
    scene.wake()
    hear_after(scene, next_heartbeat_ms - scene.clock.now_ms)
    assert scene.actor.wakeup_ms > scene.clock.now_ms + 50


@pytest.mark.parametrize("timeout_ms", [100, 200])
@pytest.mark.parametrize("passed_ms", [0, 10, 36, 50, 74, 400], ids="the last heartbeat after {} ms".format)
def test_the_election_timeout_runs_exactly_from_the_last_heartbeat(timeout_ms, passed_ms):
    scene = following(timeout_ms)
    hear_after(scene, passed_ms)
    assert wait_for_campaign(scene) == timeout_ms


def test_a_pause_of_a_follower_does_not_count_toward_its_election_timeout():
    scene = following()
    scene.actor.wakeup_ms += 5_000
    scene.wake()
    assert wait_for_campaign(scene) == 175


def test_a_tick_from_before_the_timer_was_stopped_does_not_turn_the_clock_back():
    scene = following()
    late = Tick(scene.clock.now_ms)
    scene.wake()
    scene.say("election_timer", late)
    assert scene.raft.now_ms == scene.clock.now_ms > late.now_ms
