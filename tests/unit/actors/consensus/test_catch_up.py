"""When a node counts as caught up with the leader."""

import pytest

from tests.unit.actors.consensus_harness import NO_SNAPSHOT, ConsensusHarness, propose, stored
from zraft.actors.consensus.catch_up import SAMPLE_INTERVAL_MS
from zraft.diagnosis.checks import CAUGHT_UP_MS, MAX_LAG_MS
from zraft.messages import (
    AccessDigest,
    AppendEntries,
    AppendResponse,
    CommitNotice,
    CpuSample,
    Entry,
    EntryKind,
    Heartbeat,
    HeartbeatResponse,
    SpeedNotice,
)

STEP_MS = 50


class Follower(ConsensusHarness):
    """A restarted node with 5 entries, whose leader is n2."""

    def __init__(self):
        super().__init__(recovered=stored(5))
        self.wait(STEP_MS)

    def wait(self, milliseconds):
        for _ in range(milliseconds // STEP_MS):
            self.tick(STEP_MS)
            self.peers_say(("n2", Heartbeat(4, self.raft.log.last_index, 0)))
            self.apply()

    def notice(self, commit_index, lag_ms=0, sender="n2"):
        self.peers_say((sender, CommitNotice(commit_index, lag_ms, 0)))

    def receive(self, through, leader_commit):
        last = self.raft.log.last_index
        entries = (Entry(4, 0, EntryKind.COMMAND, b"x"),) * (through - last)
        self.peers_say(("n2", AppendEntries(4, last, self.raft.log.term(last), leader_commit, entries)))
        self.sync()
        self.apply()

    @property
    def caught_up(self):
        return self.actor.status()["caught_up"]


def test_heartbeats_do_not_prove_that_a_follower_has_caught_up():
    follower = Follower()
    follower.wait(2 * MAX_LAG_MS)
    follower.notice(5, sender="n3")
    assert not follower.caught_up
    follower.notice(5)
    assert follower.caught_up


def test_a_restarted_follower_is_behind_until_it_has_the_last_of_a_few_entries():
    follower = Follower()
    follower.notice(7)
    follower.receive(6, leader_commit=6)  # sent before the restart
    assert (follower.caught_up, follower.actor.status()["leader_commit_index"]) == (False, 7)
    follower.receive(7, leader_commit=7)
    assert not follower.caught_up
    follower.wake()  # it applies the entry with its next batch
    assert follower.caught_up


def test_reaching_an_old_commit_index_is_not_enough():
    follower = Follower()
    follower.notice(6)
    follower.wait(CAUGHT_UP_MS + STEP_MS)
    follower.notice(9)
    follower.receive(6, leader_commit=9)
    assert not follower.caught_up


def test_a_follower_under_load_stays_caught_up_until_it_stops_keeping_pace():
    follower = Follower()
    follower.notice(5)
    for commit_index in range(6, 20):  # always 3 to 4 s late
        follower.notice(commit_index)
        follower.receive(max(5, commit_index - 4), commit_index)
        follower.wait(1_000)
        assert follower.caught_up
    follower.wait(MAX_LAG_MS)
    assert not follower.caught_up


def test_a_delayed_notice_is_corrected_by_the_next():
    follower = Follower()
    follower.notice(5)
    follower.notice(300, lag_ms=60_000)
    assert not follower.caught_up


def test_a_follower_must_catch_up_again_after_it_had_no_leader():
    follower = Follower()
    follower.notice(5)
    for _ in range(20):
        follower.tick(STEP_MS)
    follower.wait(STEP_MS)
    assert (follower.raft.leader_id, follower.caught_up) == ("n2", False)


def test_a_node_that_cannot_campaign_notices_the_loss_of_its_leader():
    follower = Follower()
    follower.notice(5)
    follower.raft.on_stalled(["frontend"])
    for _ in range(20):
        follower.tick(STEP_MS)
    assert (follower.raft.leader_id, follower.caught_up) == ("n2", False)
    assert follower.actor.status()["leader"] is None  # or clients would take its cluster for a working one
    follower.wait(STEP_MS)
    assert follower.actor.status()["leader"] == "n2"


def test_the_leader_measures_every_member_and_notifies_it():
    scene = ConsensusHarness().lead()
    scene.peers_say(("n3", AppendResponse(1, True, scene.raft.log.last_index, 0, 0)))
    scene.say("frontend", propose(1))
    scene.commit_all()
    for _ in range(3_000 // STEP_MS):
        scene.peers_say(("n2", HeartbeatResponse(1, 0)))
        scene.tick(STEP_MS)
    status = scene.actor.status()
    assert status["caught_up"]
    assert status["peer_lag_ms"] == {
        "n2": 0,
        "n3": pytest.approx(3_000, abs=SAMPLE_INTERVAL_MS),
    }
    notices = {each for each in scene.to_peers() if type(each[1]) is CommitNotice}
    expected = CommitNotice(scene.raft.commit_index, 0, scene.raft.access)
    assert {notice for peer, notice in notices if peer == "n2"} == {expected}
    assert max(notice.lag_ms for peer, notice in notices if peer == "n3") > 2_000


def commit_wait_after(scene, milliseconds):
    """Let time pass in which only heartbeats get through."""
    for _ in range(milliseconds // STEP_MS):
        scene.peers_say(("n2", HeartbeatResponse(1, 0)))
        scene.tick(STEP_MS)
    return pytest.approx(scene.actor.status()["commit_wait_ms"], abs=SAMPLE_INTERVAL_MS)


def test_the_commit_wait_grows_only_while_entries_wait_and_none_commits():
    scene = ConsensusHarness().lead()
    assert commit_wait_after(scene, 1_000) == 0
    for token in (1, 2):
        scene.say("frontend", propose(token))
        scene.sync()
        assert commit_wait_after(scene, MAX_LAG_MS) == token * MAX_LAG_MS
    status = scene.actor.status()
    assert status["caught_up"] and status["peer_lag_ms"]["n2"] == 0, "a slow write must not affect readiness"
    scene.peers_say(("n2", AppendResponse(1, True, scene.raft.commit_index + 1, 0, 0)))
    assert commit_wait_after(scene, 1_000) == 1_000
    scene.commit_all()
    assert scene.actor.status()["commit_wait_ms"] == 0


def test_a_deposed_leader_reports_no_commit_wait():
    scene = ConsensusHarness().lead()
    scene.say("frontend", propose(1))
    assert commit_wait_after(scene, 1_000) == 1_000
    scene.peers_say(("n2", HeartbeatResponse(2, 0)))
    assert scene.actor.status()["commit_wait_ms"] == 0


def test_a_leader_announces_a_new_access_list_without_waiting_for_a_tick():
    scene = ConsensusHarness().lead()
    commit_wait_after(scene, 1_000)
    scene.to_peers()
    scene.say("frontend", AccessDigest(77))
    notices = {peer: message.access for peer, message in scene.to_peers() if type(message) is CommitNotice}
    assert notices == {"n2": 77, "n3": 77}


def test_an_access_list_that_arrives_during_recovery_is_in_force_afterwards():
    scene = ConsensusHarness(recovered=None)
    scene.say("frontend", AccessDigest(77))
    scene.say("log_writer", stored(5))
    scene.say("snapshot_writer", NO_SNAPSHOT)
    assert scene.raft.access == 77


def reports(follower):
    return [message for _, message in follower.to_peers() if type(message) is SpeedNotice]


def test_a_follower_tells_its_leader_at_once_whether_it_is_ready_to_take_over():
    follower = Follower()
    follower.wait(3 * STEP_MS)
    assert reports(follower) == [SpeedNotice(0, 0, True)], "a leader avoids a successor that declines"
    follower.say("election_timer", CpuSample(3, 17))
    assert reports(follower) == [SpeedNotice(0, 0, True)], "a report expires unless it is repeated"
    follower.notice(5)
    follower.wait(3 * STEP_MS)
    assert reports(follower) == [SpeedNotice(0, 0, False)]
    follower.restarted("applier")
    follower.tick()
    assert reports(follower) == [SpeedNotice(0, 0, True)]


def test_a_follower_that_is_not_ready_tells_each_new_leader():
    follower = Follower()
    for leader, term in (("n2", 4), ("n3", 5)):
        follower.peers_say((leader, Heartbeat(term, 5, 0)))
        follower.tick()
        assert reports(follower) == [SpeedNotice(0, 0, True)]
