"""Dissertation, sections 9.6 and 4.2.3: pre-vote and leader stickiness."""

import pytest

from tests.unit.raft.cluster_harness import MAX_TIMEOUT_MS, MIN_TIMEOUT_MS, Cluster, Packet, elected_cluster
from zraft.messages import VACANT, RequestVote, VoteResponse
from zraft.raft import RaftRole


def test_a_pre_vote_changes_no_state_and_can_be_granted_to_several_candidates(cluster):
    cluster.run(MAX_TIMEOUT_MS, settle=False)
    cluster.network.clear()
    voter = cluster["n3"]
    voter.raft.last_leader_contact_ms = None
    deadline = voter.raft.election_deadline_ms
    for candidate in ("n1", "n2"):
        cluster.deliver(Packet(candidate, "n3", RequestVote(2, 1, 1, True, False)))
    assert [packet.message for packet in cluster.network] == [VoteResponse(2, True, True)] * 2
    assert (voter.raft.current_term, voter.raft.voted_for) == (1, "n1") and not voter.disk.queue
    assert voter.raft.election_deadline_ms == deadline


def test_stickiness_ends_after_the_minimum_election_timeout(cluster):
    cluster.stop(cluster["n1"])
    voter = cluster["n2"]
    voter.raft.election_deadline_ms += 10_000
    heard = voter.raft.last_leader_contact_ms
    request = Packet("n3", "n2", RequestVote(2, 1, 1, True, False))
    while cluster.now_ms < heard + MIN_TIMEOUT_MS - 10:
        cluster.now_ms += 10
        cluster.tick(voter)
    cluster.deliver(request)
    assert cluster.network.pop().message.granted is False
    cluster.now_ms += 10
    cluster.tick(voter)
    cluster.deliver(request)
    assert cluster.network.pop().message.granted is True


def test_an_older_log_is_noted_as_the_reason_for_a_refusal_only_without_a_live_leader(cluster):
    cluster.propose(cluster["n1"], b"missed by n3")
    cluster.run(MIN_TIMEOUT_MS)
    voter, request = cluster["n2"], Packet("n3", "n2", RequestVote(2, 1, 1, True, False))
    voter.raft.election_deadline_ms += 10_000
    voter.notes.clear()
    cluster.deliver(request)
    assert voter.notes == [], "an outdated node could fill the log of a working cluster"
    while voter.raft.is_sticky():
        cluster.now_ms += 10
        cluster.tick(voter)
    cluster.deliver(request)
    assert voter.notes == ["refusing to vote for n3: its log ends at 1/1, which is older than 2/1 here"]


def test_stickiness_ends_when_the_leader_is_deposed(cluster):
    log = cluster["n2"].raft.log
    for pre_vote, transfer in ((False, True), (True, False)):
        request = RequestVote(cluster["n2"].raft.current_term + 1, log.last_index, log.last_term, pre_vote, transfer)
        cluster.deliver(Packet("n3", "n2", request))
        cluster.complete(cluster["n2"])
        assert cluster.network.pop().message.granted


def test_a_pre_candidate_adopts_the_higher_term_of_a_rejection(cluster):
    cluster.stop(cluster["n1"])
    cluster["n2"].disk.hard_state = (7, None)
    cluster.restart("n2")
    cluster["n2"].raft.election_deadline_ms += 10_000
    cluster.run(10 * MAX_TIMEOUT_MS)
    assert cluster["n3"].raft.role is RaftRole.LEADER and cluster["n3"].raft.current_term == 8


def test_a_late_pre_vote_for_another_term_does_not_count(cluster):
    cluster.isolate("n3")
    node = cluster["n3"]
    cluster.run(3 * MAX_TIMEOUT_MS)
    assert node.raft.role is RaftRole.PRE_CANDIDATE and node.raft.leader_id is None
    cluster.heal()
    cluster.deliver(Packet("n2", "n3", VoteResponse(1, True, True)), Packet("n2", "n3", VoteResponse(5, True, True)))
    assert node.raft.role is RaftRole.PRE_CANDIDATE and node.raft.current_term == 1
    cluster.deliver(Packet("n2", "n3", VoteResponse(2, True, True)))
    assert node.raft.role is RaftRole.CANDIDATE


def test_a_candidate_with_too_short_a_log_makes_a_leaderless_voter_campaign(cluster):
    cluster.stop(cluster["n1"])
    voter, outdated = cluster["n2"], Packet("n3", "n2", RequestVote(2, 0, 0, True, False))
    voter.raft.election_deadline_ms += 10_000
    cluster.deliver(outdated)
    while voter.raft.is_sticky():
        cluster.now_ms += 10
        cluster.tick(voter)
    assert voter.raft.role is RaftRole.FOLLOWER, "the first request came while its leader seemed alive"
    cluster.deliver(outdated)
    assert voter.raft.tick_ms == 1
    cluster.tick(voter)
    assert voter.raft.role is RaftRole.PRE_CANDIDATE


@pytest.mark.parametrize("size", [4, 5])
def test_several_voters_that_could_replace_such_a_candidate_keep_their_random_timeouts(size):
    cluster = elected_cluster(size)
    voter = cluster["n2"].raft
    voter.last_leader_contact_ms = None
    deadline_ms = voter.election_deadline_ms
    cluster.deliver(Packet("n4", "n2", RequestVote(2, 0, 0, True, False)))
    assert voter.election_deadline_ms == deadline_ms


def test_a_voter_does_not_compete_with_a_candidate_that_it_supports(cluster):
    voter = cluster["n2"].raft
    voter.last_leader_contact_ms, deadline_ms = None, voter.election_deadline_ms
    cluster.deliver(Packet("n3", "n2", RequestVote(2, voter.log.last_index, voter.log.last_term, True, False)))
    assert voter.election_deadline_ms == deadline_ms


def test_a_candidate_with_too_short_a_log_does_not_disturb_an_election_in_progress(cluster):
    voter = cluster["n2"].raft
    cluster.deliver(Packet("n1", "n2", RequestVote(2, voter.log.last_index, voter.log.last_term, False, True)))
    assert (voter.current_term, voter.voted_for) == (2, "n1")
    deadline_ms = voter.election_deadline_ms
    cluster.deliver(Packet("n3", "n2", RequestVote(3, 0, 0, True, False)))
    assert voter.election_deadline_ms == deadline_ms


def test_a_follower_ticks_more_often_as_soon_as_it_has_no_leader(cluster):
    raft = cluster["n2"].raft
    assert raft.latest_tick_ms > raft.now_ms + raft.tick_ms
    raft.become_follower(raft.current_term + 1, None, "a later term")
    assert raft.latest_tick_ms is None and raft.tick_ms <= raft.settings.heartbeat_ms // 2


def test_a_restored_node_applies_for_its_vacant_seat_with_a_pre_vote():
    """A real vote request would raise the term of a working cluster."""
    cluster = Cluster(3)
    node = cluster["n3"]
    node.initial = node.initial._replace(cluster_id=7, stores={"n3": VACANT})
    node.begin()
    cluster.network.clear()
    cluster.input(node, lambda raft: raft.campaign())
    assert [packet.message.pre_vote for packet in cluster.network] == [True, True]
