"""Dissertation, section 9.6: pre-vote, and 4.2.3: voters that hear from a leader help nobody to depose it."""

from tests.unit.raft.cluster_harness import LEAST, MOST, Packet
from zraft.messages import RequestVote, VoteReply
from zraft.raft import Role


def test_a_pre_vote_changes_nothing_at_the_voter_and_may_be_given_to_several(cluster):
    cluster.run(MOST, settle=False)
    cluster.network.clear()
    voter = cluster["n3"]
    voter.raft.last_leader_contact_ms = None
    deadline = voter.raft.election_deadline_ms
    for candidate in ("n1", "n2"):
        cluster.deliver(Packet(candidate, "n3", RequestVote(2, 1, 1, True, False)))
    assert [packet.message for packet in cluster.network] == [VoteReply(2, True, True)] * 2
    assert (voter.raft.current_term, voter.raft.voted_for) == (1, "n1") and not voter.disk.queue
    assert voter.raft.election_deadline_ms == deadline


def test_4_2_3_the_voter_is_free_once_it_has_not_heard_for_the_least_election_timeout(cluster):
    cluster.stop(cluster["n1"])
    voter = cluster["n2"]
    voter.raft.election_deadline_ms += 10_000
    heard = voter.raft.last_leader_contact_ms
    request = Packet("n3", "n2", RequestVote(2, 1, 1, True, False))
    while cluster.now_ms < heard + LEAST - 10:
        cluster.now_ms += 10
        cluster.tick(voter)
    cluster.deliver(request)
    assert cluster.network.pop().message.granted is False
    cluster.now_ms += 10
    cluster.tick(voter)
    cluster.deliver(request)
    assert cluster.network.pop().message.granted is True


def test_4_2_3_the_voter_is_free_at_once_if_its_leader_was_deposed(cluster):
    log = cluster["n2"].raft.log
    for pre_vote, transfer in ((False, True), (True, False)):
        request = RequestVote(cluster["n2"].raft.current_term + 1, log.last_index, log.last_term, pre_vote, transfer)
        cluster.deliver(Packet("n3", "n2", request))
        cluster.complete(cluster["n2"])
        assert cluster.network.pop().message.granted


def test_a_refusal_from_a_newer_term_is_taken_over_so_that_the_next_try_can_succeed(cluster):
    cluster.stop(cluster["n1"])
    cluster["n2"].disk.hard_state = (7, None)
    cluster.restart("n2")
    cluster["n2"].raft.election_deadline_ms += 10_000
    cluster.run(10 * MOST)
    assert cluster["n3"].raft.role is Role.LEADER and cluster["n3"].raft.current_term == 8


def test_a_late_pre_vote_for_another_term_does_not_count(cluster):
    cluster.isolate("n3")
    node = cluster["n3"]
    cluster.run(3 * MOST)
    assert node.raft.role is Role.PRE_CANDIDATE and node.raft.leader_id is None
    cluster.heal()
    cluster.deliver(Packet("n2", "n3", VoteReply(1, True, True)), Packet("n2", "n3", VoteReply(5, True, True)))
    assert node.raft.role is Role.PRE_CANDIDATE and node.raft.current_term == 1
    cluster.deliver(Packet("n2", "n3", VoteReply(2, True, True)))
    assert node.raft.role is Role.CANDIDATE
