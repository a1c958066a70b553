"""Tests for the rules in docs/internals/safety.md that the Raft core enforces. Each test name starts with its rule."""

import pytest

from tests.unit.raft.cluster_harness import (
    MAX_TIMEOUT_MS,
    SETTINGS,
    Cluster,
    ModelDisk,
    Packet,
    command,
    elected_cluster,
    messages_to,
)
from tests.wording import mentions
from zraft.messages import (
    AppendEntries,
    AppendResponse,
    Heartbeat,
    HeartbeatResponse,
    RequestVote,
    TimeoutNow,
    VoteResponse,
)
from zraft.raft import RaftRole


def test_commit_own_term__only_entries_of_the_current_term_commit_by_counting():
    """Figure 8 itself is in tests/simulation/scenarios."""
    cluster = Cluster(3, check=False)  # the acknowledgements are forged
    for name in ("n1", "n2", "n3"):
        cluster.write_log(name, [1, 1, 1], term=1)
    cluster.drop = lambda packet: type(packet.message) is AppendEntries
    leader = cluster.elect("n1")
    for peer in ("n2", "n3"):
        cluster.deliver(Packet(peer, "n1", AppendResponse(2, True, 3, 0, 0)))
    assert leader.raft.commit_index == 0
    cluster.deliver(Packet("n2", "n1", AppendResponse(2, True, 4, 0, 0)))
    assert leader.raft.commit_index == 4


def test_own_commit_first__no_read_before_the_leaders_own_no_op_has_committed(cluster):
    """A new leader's commit_index may be behind what its predecessor has acknowledged."""
    cluster.isolate("n3")
    last = cluster.propose(cluster["n1"], b"acknowledged")
    cluster.settle()
    cluster.stop(cluster["n1"])
    cluster.heal()
    cluster.drop = lambda packet: type(packet.message) in (AppendEntries, AppendResponse)
    leader = cluster.elect("n2")
    assert leader.raft.commit_index < last
    cluster.read(leader, "r")
    cluster.run(2 * SETTINGS.heartbeat_ms)
    assert leader.raft.role is RaftRole.LEADER and not leader.answers
    cluster.drop = lambda packet: False
    cluster.run(2 * SETTINGS.heartbeat_ms)
    assert leader.answers == [(last + 1, "r")]


def test_truncate_only_on_conflict__a_late_shorter_append_removes_nothing(cluster):
    first = cluster.propose(cluster["n1"], b"a")
    late = next(packet for packet in cluster.network if packet.receiver == "n2")
    cluster.propose(cluster["n1"], b"b", b"c")
    cluster.settle()
    cluster.deliver(late)
    cluster.deliver(late._replace(message=late.message._replace(entries=())))
    assert cluster["n2"].raft.log.last_index == first + 2 == len(cluster["n2"].disk.entries)
    cluster.settle()
    assert cluster["n2"].disk.entries == cluster["n1"].disk.entries


def test_truncate_only_on_conflict__only_the_conflicting_suffix_is_removed():
    cluster = Cluster(3)
    cluster.write_log("n2", [1, 1, 1, 1, 1], term=1)
    kept = list(cluster["n2"].disk.entries[:3])
    entries = (cluster["n2"].disk.entries[2], command(2))
    cluster.deliver(Packet("n1", "n2", AppendEntries(2, 2, 1, 0, entries)))
    assert cluster["n2"].log_terms == [1, 1, 1, 2]
    cluster.settle()
    assert cluster["n2"].disk.entries == [*kept, command(2)]


def test_truncate_only_on_conflict__an_append_commits_only_the_prefix_it_matches():
    """The follower's later entries may differ from those that the leader has committed."""
    cluster = Cluster(3, check=False)
    cluster.write_log("n2", [1, 2, 2, 2], term=3)
    node = cluster["n2"]
    cluster.deliver(Packet("n1", "n2", AppendEntries(3, 1, 1, 4, ())))
    assert node.raft.commit_index == 1


def test_truncate_only_on_conflict__a_heartbeat_commits_only_up_to_match_index(cluster):
    cluster.drop = lambda packet: packet.receiver == "n3" and type(packet.message) is AppendEntries
    cluster.propose(cluster["n1"], b"x")
    cluster.run(100)
    beats = [p.message for p in cluster.sent if p.receiver == "n3" and type(p.message) is Heartbeat]
    assert cluster["n1"].raft.commit_index == 2 and beats[-1].leader_commit == 1


def test_durable_before_said__a_vote_is_granted_only_when_it_is_durable(cluster):
    node = cluster["n3"]
    node.raft.last_leader_contact_ms = None
    cluster.deliver(Packet("n2", "n3", RequestVote(2, 1, 1, False, False)))
    assert not cluster.network and node.disk.queue[0].hard_state == (2, "n2") and node.raft.leader_id is None
    cluster.complete(node)
    assert messages_to(cluster, "n2") == [VoteResponse(2, True, False)]
    cluster.restart("n3")
    cluster.deliver(Packet("n1", "n3", RequestVote(2, 1, 1, False, False)))
    assert messages_to(cluster, "n1") == [VoteResponse(2, False, False)], "and it is given once"


def test_durable_before_said__a_candidate_asks_and_counts_itself_only_when_its_own_vote_is_durable(cluster):
    node = cluster["n2"]
    cluster.deliver(Packet("n1", "n2", TimeoutNow(1)))
    assert node.raft.role is RaftRole.CANDIDATE and not cluster.network
    cluster.deliver(*[Packet(peer, "n2", VoteResponse(2, True, False)) for peer in ("n1", "n3")])
    assert node.raft.role is RaftRole.CANDIDATE, "two of three have voted, but its own vote is not on disk"
    cluster.complete(node)
    cluster.notify(node)
    assert node.raft.role is RaftRole.LEADER


def test_durable_before_said__no_answer_carries_a_term_that_is_not_durable(cluster):
    node = cluster["n3"]
    cluster.deliver(Packet("n2", "n3", Heartbeat(5, 0, 1)))
    assert not cluster.network
    cluster.deliver(Packet("n2", "n3", Heartbeat(5, 0, 2)))
    cluster.deliver(Packet("n1", "n3", Heartbeat(1, 0, 1)))
    assert not cluster.network
    cluster.complete(node)
    assert [(m.term, type(m)) for m in messages_to(cluster, "n2")] == [(5, HeartbeatResponse)] * 2
    assert messages_to(cluster, "n1") == [HeartbeatResponse(5, 1)]


def test_durable_before_said__an_entry_is_acknowledged_only_when_it_is_durable(cluster):
    node = cluster["n2"]
    append = Packet("n1", "n2", AppendEntries(1, 1, 1, 1, (command(1),)))
    cluster.deliver(append)
    cluster.deliver(append)  # a duplicate while the first write is in progress
    assert not cluster.network and node.raft.log.last_index == 2
    cluster.complete(node, 1)
    assert messages_to(cluster, "n1") == [AppendResponse(1, True, 2, 0, 0)]
    cluster.complete(node)
    assert messages_to(cluster, "n1") == [AppendResponse(1, True, 2, 0, 0)] * 2


def test_durable_before_said__lost_entries_term_and_vote_are_rewritten(cluster):
    node = cluster["n3"]
    node.raft.last_leader_contact_ms = None
    cluster.deliver(Packet("n2", "n3", RequestVote(2, 1, 1, False, False)))
    cluster.deliver(Packet("n2", "n3", AppendEntries(2, 1, 1, 1, (command(2),))))
    cluster.restart_log_writer(node)
    assert not node.disk.queue, "nothing is written before it has said what it holds"
    cluster.notify(node)
    assert not cluster.network, "the replies that waited are lost, not released"
    cluster.deliver(Packet("n2", "n3", Heartbeat(2, 1, 1)))
    assert not cluster.network
    cluster.complete(node)
    assert node.disk.hard_state == (2, "n2") and node.disk.entries[1:] == [command(2)]
    assert messages_to(cluster, "n2") == [HeartbeatResponse(2, 1)]


def test_overwritten_append_proves_nothing__its_completion_does_not_cover_newer_entries(cluster):
    """Entry 3 of term 1 is on its way to disk; entry 3 of term 2 replaces it; then the first write completes."""
    node = cluster["n2"]
    log = node.raft.log
    cluster.deliver(Packet("n1", "n2", AppendEntries(1, 1, 1, 1, (command(1), command(1), command(1)))))
    cluster.deliver(Packet("n3", "n2", AppendEntries(2, 2, 1, 1, (command(2), command(2)))))
    assert log.last_index == 4 and log.durable_index == 1
    cluster.complete(node, 1)
    cluster.notify(node)
    assert log.durable_index == 2
    assert not messages_to(cluster, "n3"), "nothing of term 2 is durable"
    cluster.complete(node)
    cluster.notify(node)
    assert log.durable_index == 4 and messages_to(cluster, "n3") == [AppendResponse(2, True, 4, 0, 0)]


def test_overwritten_append_proves_nothing__a_leader_counts_no_acknowledgement_of_an_older_term(cluster):
    cluster.propose(cluster["n1"], b"x")
    cluster["n1"].disk.stalled = True
    cluster.network.clear()
    cluster.deliver(*[Packet(peer, "n1", AppendResponse(0, True, 2, 0, 0)) for peer in ("n2", "n3")])
    assert cluster["n1"].raft.leader.progress["n2"].match_index == 1 and cluster["n1"].raft.commit_index == 1


def test_leader_counts_synced_entries__a_single_voter_commits_only_after_its_fsync():
    cluster = elected_cluster(1)
    node = cluster["n1"]
    last = cluster.propose(node, b"x")
    assert node.raft.commit_index == last - 1 and not node.applying
    cluster.complete(node)
    assert not node.applying
    cluster.notify(node)
    assert node.raft.commit_index == last and node.applying


def test_check_quorum__cloudflare_2020_one_link_of_three_is_cut_and_the_leader_stays(cluster):
    cluster.cut = {("n1", "n3"), ("n3", "n1")}
    cluster.run(20 * MAX_TIMEOUT_MS)
    assert cluster["n1"].raft.role is RaftRole.LEADER and cluster["n1"].raft.current_term == 1
    last = cluster.propose(cluster["n1"], b"x")
    cluster.run(100)
    assert cluster["n1"].raft.commit_index == last


@pytest.mark.slow
def test_check_quorum__omnipaxos_quorum_loss_only_the_hub_reaches_a_majority_and_takes_over():
    """Five nodes, every link is cut but those of n3; the leader n1 steps down, and n3 is the only one that can win."""
    cluster = elected_cluster(5)
    cluster.connect_only(("n3", "n1"), ("n3", "n2"), ("n3", "n4"), ("n3", "n5"))
    assert cluster.run(2 * MAX_TIMEOUT_MS, until=lambda: cluster["n1"].raft.role is not RaftRole.LEADER)
    assert cluster.run(10 * MAX_TIMEOUT_MS, until=lambda: cluster["n3"].raft.role is RaftRole.LEADER)
    term = cluster["n3"].raft.current_term
    last = cluster.propose(cluster["n3"], b"x")
    cluster.run(20 * MAX_TIMEOUT_MS)
    assert cluster["n3"].raft.commit_index >= last
    assert cluster["n3"].raft.role is RaftRole.LEADER and cluster["n3"].raft.current_term == term, "and it stays"


@pytest.mark.slow
def test_check_quorum__omnipaxos_chained_the_ends_of_a_chain_do_not_depose_each_others_leader(cluster):
    cluster.connect_only(("n1", "n2"), ("n2", "n3"))
    cluster.run(20 * MAX_TIMEOUT_MS)
    assert [node.id for node in cluster.leaders()] == ["n1"] and cluster["n2"].raft.current_term == 1


def test_no_leader_without_disk__a_leader_whose_disk_stalls_gives_leadership_up_and_acknowledges_nothing(cluster):
    leader = cluster["n1"]
    leader.disk.stalled = True
    cluster.propose(leader, b"x")
    applied = len(leader.applied)
    assert cluster.run(
        SETTINGS.disk_stall_ms + 2 * MAX_TIMEOUT_MS, until=lambda: leader.raft.role is not RaftRole.LEADER
    )
    assert len(leader.applied) == applied
    cluster.run(MAX_TIMEOUT_MS)
    assert any(node.id != "n1" for node in cluster.leaders()), "a successor was sent TimeoutNow"
    cluster.run(5 * MAX_TIMEOUT_MS)
    assert leader.raft.role is not RaftRole.LEADER and len(leader.applied) == applied
    leader.disk.stalled = False
    cluster.run(500)
    assert leader.applied == cluster.leader().applied


def test_no_leader_without_disk__a_full_disk_ends_leadership_at_once_and_candidacy_until_there_is_space(cluster):
    leader = cluster["n1"]
    leader.disk.stalled = True
    cluster.input(leader, lambda raft: raft.on_disk_full(True))
    assert leader.raft.role is RaftRole.FOLLOWER
    assert cluster.propose(leader, b"x") is None
    cluster.stop(cluster["n2"])
    cluster.stop(cluster["n3"])
    cluster.run(5 * MAX_TIMEOUT_MS)
    assert leader.raft.role is RaftRole.FOLLOWER and leader.raft.current_term == 1
    leader.disk.stalled = False
    cluster.input(leader, lambda raft: raft.on_disk_full(False))
    cluster.run(MAX_TIMEOUT_MS)
    assert leader.raft.role is RaftRole.PRE_CANDIDATE


@pytest.mark.slow
@pytest.mark.parametrize("size", [2, 3, 4, 5])
def test_no_campaign_in_vain__half_of_the_nodes_or_fewer_neither_lead_nor_raise_a_term(size):
    cluster = elected_cluster(size)
    for name in list(cluster.nodes)[size // 2 :]:
        cluster.stop(cluster[name])
    cluster.run(30 * MAX_TIMEOUT_MS)
    assert not cluster.leaders() and {node.raft.current_term for node in cluster.nodes.values()} == {1}


def test_no_campaign_in_vain__a_nonmember_never_campaigns(cluster):
    node = cluster["n3"]
    members = node.raft.membership
    others = {name: at for name, at in members.voters.items() if name != "n3"}
    cluster.invariants = None  # this configuration is not in the log
    node.raft.configs.append((node.raft.log.last_index, members._replace(voters=others)))
    cluster.isolate("n3")
    cluster.run(10 * MAX_TIMEOUT_MS)
    assert node.raft.role is RaftRole.FOLLOWER and node.raft.current_term == 1
    cluster.deliver(Packet("n1", "n3", TimeoutNow(1)))
    assert node.raft.role is RaftRole.FOLLOWER


def test_read_joins_a_later_round__a_leader_that_was_paused_and_deposed_serves_no_stale_read(cluster):
    """It resumes with the acknowledgements of its last heartbeats in its mailbox, and with a read."""
    old = cluster["n1"]
    cluster.read(old, "before")
    cluster.settle()
    waiting = [Packet(peer, "n1", HeartbeatResponse(1, old.raft.leader.read_index.round)) for peer in ("n2", "n3")]
    cluster.isolate("n1")
    for _ in range(100):  # n1's process is stopped meanwhile
        cluster.now_ms += 10
        cluster.tick(cluster["n2"], cluster["n3"])
        cluster.settle()
    new = cluster.leader()
    cluster.propose(new, b"newer")
    cluster.settle()
    assert new is not old and new.raft.commit_index > old.raft.commit_index
    cluster.heal()
    cluster.tick(old)
    assert old.raft.role is RaftRole.LEADER
    cluster.read(old, "stale")
    cluster.deliver(*waiting)
    assert [context for _, context in old.answers] == ["before"]
    cluster.settle()
    assert [context for _, context in old.answers] == ["before"] and old.refused == ["stale"]


def test_index_order_the_applier_gets_only_what_is_committed_and_durable_here(cluster):
    """With the leader's own write in parallel, the two others can commit what it does not have on disk yet."""
    leader = cluster["n1"]
    leader.disk.stalled = True
    last = cluster.propose(leader, b"x")
    cluster.settle()
    assert leader.raft.commit_index == last, "n2 and n3 hold it"
    assert len(leader.applied) == last - 1 and not leader.applying
    leader.disk.stalled = False
    cluster.settle()
    assert len(leader.applied) == last


def test_index_order_a_follower_applies_nothing_that_its_disk_does_not_have(cluster):
    cluster["n3"].disk.stalled = True
    last = cluster.propose(cluster["n1"], b"x")
    cluster.run(100)
    cluster.deliver(Packet("n1", "n3", AppendEntries(1, last, 1, last, ())))
    assert cluster["n3"].raft.commit_index == last and len(cluster["n3"].applied) == last - 1


# --- wiped-disk-does-not-vote: a wiped disk


def wipe(cluster, name):
    cluster.stop(cluster[name])
    cluster[name].disk = ModelDisk()
    if cluster.invariants:
        cluster.invariants.wiped = name
    cluster.start(cluster[name])


@pytest.mark.parametrize(
    "message",
    [
        RequestVote(9, 1, 1, False, False),
        RequestVote(9, 1, 1, True, False),
        AppendEntries(1, 0, 0, 0, ()),
        Heartbeat(1, 0, 0),
        TimeoutNow(1),
    ],
)
def test_wiped_disk_does_not_vote__a_node_without_hard_state_waits_when_a_peer_shows_data(message):
    cluster = Cluster(3)
    cluster.deliver(Packet("n2", "n1", message))
    assert not cluster["n1"].raft.membership.members and mentions(cluster["n1"].notes[-1], "members replace n1")
    assert not cluster.network and not cluster["n1"].disk.queue


def test_wiped_disk_does_not_vote__a_response_to_a_node_with_the_same_name_does_not_prevent_the_first_election():
    cluster = Cluster(3)
    cluster["n2"].store_id = 2
    cluster["n2"].begin()
    cluster.deliver(Packet("n1", "n2", VoteResponse(1, True, True), meant_for=3))
    assert cluster.run(10 * MAX_TIMEOUT_MS, until=cluster.leaders)


def test_wiped_disk_does_not_vote__the_first_election_is_unanimous():
    cluster = Cluster(3)
    cluster.isolate("n3")
    cluster.run(20 * MAX_TIMEOUT_MS)
    assert not cluster.leaders()
    cluster.heal()
    assert cluster.run(10 * MAX_TIMEOUT_MS, until=cluster.leaders)
    assert all(node.disk.hard_state[1] == cluster.leader().id for node in cluster.nodes.values())


def test_wiped_disk_does_not_vote__a_wiped_node_that_hears_only_of_a_term_remains_without_a_vote():
    """n3 voted for n1 in term 2 and lost its disk. n2, still in term 1, refuses its pre-vote and then asks for its vote
    in term 2: with it there would be two leaders."""
    cluster = Cluster(3)
    for name in cluster.nodes:
        cluster.write_log(name, [1, 1], term=1)
    cluster.isolate("n2")
    cluster.elect("n1")
    assert cluster["n3"].disk.hard_state == (2, "n1")
    cluster.isolate("n1")
    wipe(cluster, "n3")
    cluster["n2"].raft.election_deadline_ms = cluster.now_ms + 10 * MAX_TIMEOUT_MS
    cluster.run(2 * MAX_TIMEOUT_MS)
    asked = [p for p in cluster.sent if p.sender == "n3" and type(p.message) is RequestVote and p.receiver == "n2"]
    assert asked and cluster["n3"].raft.fresh and cluster["n3"].disk.hard_state is None
    cluster["n2"].raft.election_deadline_ms = cluster.now_ms
    cluster.run(2 * MAX_TIMEOUT_MS)
    assert not cluster["n3"].raft.is_voter
    assert [node.id for node in cluster.leaders()] in ([], ["n1"])


@pytest.mark.parametrize(
    "message", [VoteResponse(5, False, True), VoteResponse(5, True, False), HeartbeatResponse(5, 0)]
)
def test_wiped_disk_does_not_vote__a_term_alone_does_not_end_freshness(message):
    cluster = Cluster(3)
    cluster.deliver(Packet("n2", "n1", message))
    cluster.run(100)
    assert cluster["n1"].raft.fresh and cluster["n1"].disk.hard_state is None


def test_wiped_disk_does_not_vote__a_node_without_a_log_does_not_campaign_when_told_to():
    """Its request for votes would look like one of the first election to a wiped disk."""
    cluster = Cluster(3)
    cluster.write_log("n1", [], term=1, voted_for="n2")
    cluster.deliver(Packet("n2", "n1", TimeoutNow(1)))
    assert cluster["n1"].raft.role is RaftRole.FOLLOWER and cluster["n1"].raft.current_term == 1


def test_wiped_disk_does_not_vote__the_first_election_succeeds_though_some_are_a_term_ahead():
    cluster = Cluster(3)
    cluster.isolate("n1")
    cluster.input(cluster["n1"], lambda raft: raft.become_candidate(transfer=False))
    cluster.settle()
    cluster.heal()
    assert cluster["n1"].disk.hard_state == (1, "n1")
    assert cluster.run(10 * MAX_TIMEOUT_MS, until=cluster.leaders)
    cluster.run(200)
    assert all(node.raft.commit_index == 1 for node in cluster.nodes.values())
