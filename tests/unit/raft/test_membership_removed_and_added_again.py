"""Removed nodes, and nodes that are added again with another data directory (paper 6; dissertation 4).

Rules: snapshot-names-members, new-disk-is-a-new-node, no-campaign-in-vain, wiped-disk-does-not-vote,
learners-answer-candidates."""

import pytest

from tests.unit.raft.cluster_harness import Node, Packet
from tests.unit.raft.membership_scenes import STORES, add, ask, carry_out, elected_cluster, members, remove, until
from zraft.actors.consensus.status import role_of
from zraft.messages import AppendEntries, AppendResponse, Heartbeat, Removed, RequestVote, VoteResponse
from zraft.raft import RaftRole

# ---- removed nodes


@pytest.fixture
def cluster():
    return elected_cluster()


def test_no_campaign_in_vain__a_removed_node_is_told_and_changes_no_term(cluster):
    carry_out(cluster, remove("n3"), "n1", "n2")
    term = cluster["n1"].raft.current_term
    cluster.run(3_000)
    assert role_of(cluster["n3"].raft) == "removed"
    assert [node.raft.current_term for node in cluster.nodes.values()] == [term] * 3
    asked = [packet for packet in cluster.sent if packet.sender == "n3" and type(packet.message) is RequestVote]
    assert 0 < len(asked) <= 4, "it asked, was told, and asked no more"


def test_no_campaign_in_vain__a_removed_node_that_is_not_told_changes_no_term_either(cluster):
    ask(cluster, remove("n3"))
    cluster.drop = lambda packet: packet.receiver == "n3"
    until(cluster, "n1", "n2")
    term = cluster["n1"].raft.current_term
    cluster.run(5_000)
    assert role_of(cluster["n3"].raft) == "pre-candidate"
    assert {node.raft.current_term for node in cluster.nodes.values()} == {term}


def is_notified(cluster, candidate, last_log_index):
    """Whether n2 sends Removed to a candidate whose log ends at this index in the current term."""
    before = len(cluster.sent)
    term = cluster["n2"].raft.current_term
    cluster.deliver(Packet(candidate, "n2", RequestVote(term + 1, last_log_index, term, True, False)))
    return any(type(packet.message) is Removed for packet in cluster.sent[before:])


def test_an_uncommitted_removal_is_not_announced(cluster):
    cluster.drop = lambda packet: type(packet.message) is AppendResponse and "n3" not in members(cluster["n1"]).members
    ask(cluster, remove("n3"))
    cluster.settle()
    raft = cluster["n2"].raft
    assert "n3" not in members(cluster["n2"]).members and raft.commit_index < raft.config_index
    assert not is_notified(cluster, "n3", 1)
    cluster.drop = lambda packet: False
    until(cluster, "n1", "n2")
    assert raft.commit_index >= raft.config_index and is_notified(cluster, "n3", 1)


def test_a_candidate_with_unknown_later_entries_is_not_sent_removed(cluster):
    index = cluster["n2"].raft.config_index
    cluster.run(100)
    assert cluster["n2"].raft.commit_index >= index
    assert [is_notified(cluster, "n4", last) for last in (index - 1, index, index + 5)] == [True, True, False]


def test_a_removed_node_is_notified_despite_its_own_uncommitted_change():
    """As a minority leader, it appended a configuration at a higher index than the one that removed it."""
    cluster = elected_cluster(5)
    cluster.isolate("n1", "n2")
    cluster.propose(cluster["n1"], *[b"never committed"] * 20)
    ask(cluster, remove("n5"))
    assert cluster.run(2_000, until=lambda: any(node.id in ("n3", "n4", "n5") for node in cluster.leaders()))
    cluster.run(100)
    ask(cluster, remove("n1"), name=cluster.leader().id)
    cluster.run(1_000)
    cluster.heal()
    leader = until(cluster, "n2", "n3", "n4", "n5")
    cluster.run(1_000)
    assert cluster["n1"].raft.config_index > leader.raft.config_index and role_of(cluster["n1"].raft) == "removed"


def test_a_member_ignores_a_stale_removal_notice(cluster):
    raft = cluster["n3"].raft
    cluster.deliver(Packet("n2", "n3", Removed(10**6, 1)))
    assert not raft.removed_at, "it has a leader: it is a member"
    cluster.drop = lambda packet: type(packet.message) is Heartbeat  # n3 holds this, and cannot know that it committed
    last = cluster.propose(cluster["n1"], b"x")
    cluster.settle()
    cluster.isolate("n3")
    cluster.run(1_000)
    cluster.heal()
    assert last is not None and raft.commit_index < last == raft.log.last_index
    for index in (raft.commit_index, last):
        cluster.deliver(Packet("n2", "n3", Removed(index, raft.log.term(index))))
        assert not raft.removed_at, "it holds that entry, and is a member by what came after"
    cluster.deliver(Packet("n2", "n3", Removed(10**6, 1)))
    assert raft.removed_at == 10**6
    cluster.run(500)
    assert not raft.removed_at, "a leader sends it entries: it is a member"


# ---- another data directory ----------------------------------------------------------------------------------------


def test_new_disk_is_a_new_node__a_predecessors_acknowledgments_do_not_count(cluster):
    cluster.propose(cluster["n1"], b"x")
    cluster.settle()
    late = Packet("n3", "n1", AppendResponse(1, True, cluster["n1"].raft.log.last_index, 0, 0), STORES["n3"])
    carry_out(cluster, remove("n3"), "n1", "n2")
    cluster.join("n3", 333)
    cluster.isolate("n3")
    ask(cluster, add("n3"), {"n3": 333})
    cluster.settle()
    assert cluster["n1"].raft.current_term == 1
    cluster.heal()
    cluster.drop = lambda packet: packet.sender == "n3"
    cluster.deliver(late)
    assert cluster["n1"].raft.leader.progress["n3"].match_index == 0
    cluster.drop = lambda packet: False
    until(cluster, "n1", "n2", "n3")
    assert cluster["n3"].applied == cluster["n1"].applied


def away_while_n2_was_replaced():
    """Return a four-node cluster in which n3 has missed that n2 was removed, wiped and added again."""
    cluster = elected_cluster(3, "n4")
    carry_out(cluster, add("n4"), "n1", "n2", "n3", "n4")
    cluster.isolate("n3")
    carry_out(cluster, remove("n2"), "n1", "n3", "n4")
    cluster.join("n2", 222)
    cluster.isolate("n3")
    carry_out(cluster, add("n2"), "n1", "n2", "n3", "n4", stores={"n2": 222})
    return cluster


def test_new_disk_is_a_new_node__a_lagging_node_follows_the_replacement():
    cluster = away_while_n2_was_replaced()
    cluster.input(cluster["n1"], lambda raft: raft.transfer_leadership("n2"))
    cluster.run(300)
    leader = cluster.leader()
    cluster.heal()
    cluster.stop(cluster["n1"])
    index = cluster.propose(leader, b"needs n3")
    cluster.run(500)
    assert leader.id == "n2" and leader.raft.role is RaftRole.LEADER
    assert index is not None and leader.raft.commit_index >= index
    assert members(cluster["n3"]).stores["n2"] == 222 and not cluster["n3"].raft.unknown_stores
    assert not any("different data directory" in note for note in leader.notes), "n3 is behind, n2 is a member"


def test_new_disk_is_a_new_node__a_lagging_node_votes_for_the_replacement():
    cluster = away_while_n2_was_replaced()
    cluster.stop(cluster["n1"])
    cluster.heal()
    cluster.run(200)
    cluster.elect("n2")
    cluster.run(500)
    assert members(cluster["n3"]).stores["n2"] == 222


def test_wiped_disk_does_not_vote__a_wiped_member_no_longer_counts():
    """A node that joined later waits to be added again. It must not vote or acknowledge as its predecessor."""
    cluster = elected_cluster(3, "n4")
    carry_out(cluster, add("n4"), "n1", "n2", "n3", "n4")
    assert cluster.invariants
    cluster.invariants.wiped = "n4"
    cluster.join("n4", 444)
    cluster.run(1_000)
    assert cluster["n4"].raft.log.last_index == 0 and role_of(cluster["n4"].raft) == "joining"
    assert any("different data directory" in note for note in cluster["n4"].notes)
    cluster.deliver(Packet("n1", "n4", RequestVote(9, 0, 0, False, True), STORES["n1"]))
    cluster.settle()
    votes = [p.message for p in cluster.sent if p.sender == "n4" and type(p.message) is VoteResponse]
    assert not any(vote.granted for vote in votes)
    cluster.deliver(Packet("n4", "n1", VoteResponse(cluster["n1"].raft.current_term, True, False), 444))


def test_wiped_disk_does_not_vote__a_wiped_initial_member_waits_to_be_replaced(cluster):
    raft = Node("n3", ["n1", "n2", "n3"], cluster.rng).raft
    raft.store_id = 333
    raft.step("n1", Heartbeat(1, 0, 0), STORES["n1"], STORES["n3"])
    output = raft.take_output()
    assert not raft.membership.members and not output.messages and output.write is None
    assert "members replace n3" in output.notes[-1]


@pytest.mark.parametrize("step", [1, -1])
def test_a_wiped_initial_member_that_campaigned_first_waits_to_be_replaced(cluster, step):
    """The peers answer its pre-vote with Removed, because they do not know its store id."""
    raft = Node("n3", ["n1", "n2", "n3"], cluster.rng).raft
    raft.store_id = 333
    raft.campaign()
    for message, meant_for in [(Removed(5, 1), 333), (Heartbeat(1, 0, 0), STORES["n3"])][::step]:
        raft.step("n1", message, STORES["n1"], meant_for)
        assert role_of(raft) == "joining"


def test_a_wiped_initial_member_joins_a_leader_that_its_configuration_does_not_list(cluster):
    """It restarted after `members replace`, before it had received anything."""
    raft = Node("n3", ["n1", "n2", "n3"], cluster.rng).raft
    raft.store_id = 333
    for _ in range(2):
        raft.step("n4", Heartbeat(1, 0, 0), 444, 333)
    assert (raft.leader_id, raft.is_voter) == ("n4", False)


def test_a_replacement_does_not_inherit_its_predecessors_vote_from_the_log(cluster):
    carry_out(cluster, remove("n3"), "n1", "n2")
    node = cluster.join("n3", 333)
    initial = cluster["n1"].entry(1)
    message = AppendEntries(1, 0, 0, 0, (initial,))
    cluster.deliver(Packet("n1", "n3", message, STORES["n1"], 333))
    assert "n3" in members(node).voters and not node.raft.is_voter
    cluster.run(1_000)
    assert node.raft.role is RaftRole.FOLLOWER and node.raft.current_term == 1


def test_learners_answer_candidates__a_learner_that_is_asked_to_vote_answers():
    """The candidate may know of a promotion that the learner has not seen yet."""
    cluster = elected_cluster(3, "n4")
    ask(cluster, add("n4", learner=True))
    cluster.run(500)
    term, log = cluster["n4"].raft.current_term, cluster["n4"].raft.log
    cluster.stop(cluster["n1"])
    cluster.deliver(Packet("n2", "n4", RequestVote(term + 1, log.last_index, log.last_term, False, True), STORES["n2"]))
    cluster.settle()
    assert [p.message.granted for p in cluster.sent if p.sender == "n4" and type(p.message) is VoteResponse] == [True]


def test_wiped_disk_does_not_vote__a_joining_node_grants_no_votes():
    cluster = elected_cluster(3, "n4")
    cluster.deliver(Packet("n1", "n4", RequestVote(5, 9, 1, False, True), STORES["n1"], STORES["n4"]))
    cluster.settle()
    assert [p.message.granted for p in cluster.sent if p.sender == "n4" and type(p.message) is VoteResponse] == [False]
