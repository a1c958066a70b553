"""Paper, section 5.2: leader election."""

import pytest

from tests.unit.raft.cluster_harness import MAX_TIMEOUT_MS, MIN_TIMEOUT_MS, SETTINGS, Cluster, Packet
from zraft.messages import AppendEntries, EntryKind, Heartbeat, RequestVote, VoteResponse
from zraft.raft import RaftRole


def bootstrapped(size=3):
    """All nodes hold the first entry, in term 1, and none leads."""
    cluster = Cluster(size)
    for name in cluster.nodes:
        cluster.write_log(name, [1], term=1)
    return cluster


@pytest.fixture
def cluster():
    return bootstrapped()


@pytest.fixture
def candidate(cluster):
    """n1, whose requests for votes are lost."""
    node = cluster["n1"]
    cluster.drop = lambda packet: type(packet.message) is RequestVote and not packet.message.pre_vote
    assert cluster.run(2 * MAX_TIMEOUT_MS, until=lambda: node.raft.role is RaftRole.CANDIDATE)
    return node


def test_a_follower_begins_an_election_if_it_receives_no_communication_over_the_election_timeout(cluster):
    cluster.run(MIN_TIMEOUT_MS - 10, settle=False)
    assert not cluster.sent
    cluster.run(MAX_TIMEOUT_MS - MIN_TIMEOUT_MS + 10, settle=False)
    assert {packet.sender for packet in cluster.sent} == set(cluster.nodes)


def test_election_timeouts_are_chosen_randomly_from_a_fixed_interval():
    seen = set()
    for seed in range(60):
        raft = Cluster(3, seed)["n1"].raft
        seen.add(raft.election_deadline_ms - raft.now_ms)
    assert min(seen) >= MIN_TIMEOUT_MS and max(seen) <= MAX_TIMEOUT_MS
    assert len(seen) > 30


def test_a_leader_sends_heartbeats_periodically_and_so_prevents_new_elections(cluster):
    leader = cluster.elect("n1")
    before = len(cluster.sent)
    cluster.run(2_000)
    assert cluster.leaders() == [leader] and leader.raft.current_term == 2
    beats = [p for p in cluster.sent[before:] if type(p.message) is Heartbeat and p.receiver == "n2"]
    assert len(beats) == 2_000 // SETTINGS.heartbeat_ms


@pytest.mark.parametrize(
    "response", [VoteResponse(1, True, False), VoteResponse(2, False, False), VoteResponse(2, True, True)]
)
def test_stale_votes_rejections_and_pre_votes_do_not_elect(cluster, candidate, response):
    cluster.deliver(Packet("n2", "n1", response), Packet("n3", "n1", response))
    assert candidate.raft.role is RaftRole.CANDIDATE and candidate.raft.current_term == 2


@pytest.mark.parametrize("message", [AppendEntries(2, 1, 1, 0, ()), Heartbeat(2, 0, 0)])
def test_a_candidate_that_hears_from_the_leader_of_its_term_becomes_its_follower(cluster, candidate, message):
    cluster.deliver(Packet("n2", "n1", message))
    raft = candidate.raft
    assert (raft.role, raft.leader_id, raft.current_term) == (RaftRole.FOLLOWER, "n2", 2)


def test_a_candidate_refuses_the_leader_of_an_older_term_and_stays_candidate(cluster, candidate):
    cluster.deliver(Packet("n2", "n1", AppendEntries(1, 1, 1, 0, ())))
    assert candidate.raft.role is RaftRole.CANDIDATE and candidate.raft.log.last_index == 1
    response = [packet.message for packet in cluster.network if packet.receiver == "n2"][-1]
    assert (response.term, response.success) == (2, False)


def test_the_first_leader_logs_the_cluster_id_and_members():
    cluster = Cluster(3)
    leader = cluster.elect("n2")
    cluster.run(200)
    entry = leader.entry(1)
    assert entry.kind == EntryKind.CONFIG
    ids = {node.raft.membership.cluster_id for node in cluster.nodes.values()}
    assert len(ids) == 1 and 0 not in ids
    assert all(set(node.raft.membership.voters) == {"n1", "n2", "n3"} for node in cluster.nodes.values())


def test_replies_from_nonmembers_and_messages_from_self_are_ignored(cluster):
    cluster.deliver(Packet("stranger", "n1", VoteResponse(9, False, False)))
    cluster.deliver(Packet("n1", "n1", RequestVote(9, 9, 9, False, True)))
    assert cluster["n1"].raft.current_term == 1 and not cluster.network


def test_a_follower_campaigns_exactly_at_its_deadline(cluster):
    """Rounded up to a tick, the random timeouts of two followers would often coincide and split the vote."""
    raft = cluster["n2"].raft
    deadline_ms = raft.election_deadline_ms = raft.now_ms + 207
    while raft.role is RaftRole.FOLLOWER:
        raft.tick(raft.now_ms + raft.tick_ms)
    assert raft.now_ms == deadline_ms
