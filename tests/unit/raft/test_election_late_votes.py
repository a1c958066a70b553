"""Votes count after the election timeout, and the timeout allows for the disk (late-votes-count)."""

import pytest

from tests.unit.raft.cluster_harness import MAX_TIMEOUT_MS, MIN_TIMEOUT_MS, SETTINGS, Packet
from tests.unit.raft.membership_scenes import STORES, add, ask, change_to, elected_cluster, members, remove, until
from zraft.messages import Heartbeat, Removed, RequestVote, TimeoutNow, VoteResponse
from zraft.raft import RaftRole


def tell(cluster, sender, message, receiver="n2"):
    cluster.deliver(Packet(sender, receiver, message, STORES[sender], STORES[receiver]))


def ms_until_pre_vote(cluster, node, limit_ms=10_000):
    """Tick only `node`, and return when it has started a pre-vote."""
    for waited_ms in range(10, limit_ms + 1, 10):
        cluster.now_ms += 10
        cluster.tick(node)
        if node.raft.role is RaftRole.PRE_CANDIDATE:
            return waited_ms
    return None


def late_votes(cluster):
    """Let an election of n2 time out, and return the votes that are still in flight, by sender."""
    cluster.drop = lambda packet: isinstance(packet.message, VoteResponse)
    cluster.sent.clear()
    tell(cluster, "n1", TimeoutNow(1))
    cluster.settle()
    assert ms_until_pre_vote(cluster, cluster["n2"])
    cluster.network.clear()
    cluster.drop = lambda packet: False
    return {packet.sender: packet for packet in cluster.sent if packet.message == VoteResponse(2, True, False)}


def test_late_votes_count():
    cluster = elected_cluster(5)
    votes, raft = late_votes(cluster), cluster["n2"].raft
    cluster.deliver(votes["n1"], votes["n1"])
    cluster.input(cluster["n2"], lambda raft: raft.campaign())  # it times out again
    tell(cluster, "n4", VoteResponse(3, True, True))
    assert raft.role is RaftRole.PRE_CANDIDATE, "votes and pre-votes do not add up"
    cluster.deliver(votes["n3"])
    tell(cluster, "n5", VoteResponse(3, True, True))  # this would have completed the pre-vote
    assert (raft.role, raft.current_term) == (RaftRole.LEADER, 2)


def test_a_vote_for_an_earlier_term_does_not_count():
    cluster = elected_cluster()
    votes, node = late_votes(cluster), cluster["n2"]
    for voter in ("n1", "n3"):
        tell(cluster, voter, VoteResponse(3, True, True))
    cluster.complete(node)
    cluster.notify(node)
    cluster.deliver(*votes.values())
    assert (node.raft.role, node.raft.current_term) == (RaftRole.CANDIDATE, 3)


@pytest.mark.parametrize("message", [Heartbeat(2, 0, 1), RequestVote(3, 0, 0, False, False), Removed(9, 2)], ids=repr)
def test_a_leader_a_newer_term_or_a_removal_ends_both_elections(message):
    cluster = elected_cluster()
    votes = late_votes(cluster)
    tell(cluster, "n3", message)
    cluster.deliver(*votes.values())
    tell(cluster, "n1", VoteResponse(3, True, True))
    assert cluster["n2"].raft.role is RaftRole.FOLLOWER


def stop_at(cluster, condition):
    """Replicate until n2 has a configuration that meets `condition`, but keep the leader from committing it."""
    cluster.drop = lambda packet: packet.receiver == "n1" and condition(members(cluster["n1"]))
    assert cluster.run(2_000, until=lambda: condition(members(cluster["n2"])))


@pytest.mark.parametrize(("first", "last"), [(("n1", "n3"), "n4"), (("n4", "n5"), "n3")])
def test_a_late_win_needs_both_majorities_of_a_joint_configuration(first, last):
    cluster = elected_cluster(3, "n4", "n5")
    ask(cluster, change_to("n2", "n4", "n5", new=("n4", "n5")))
    stop_at(cluster, lambda membership: membership.outgoing)
    votes = late_votes(cluster)
    cluster.deliver(*(votes[voter] for voter in first))
    assert not cluster.leaders()
    cluster.deliver(votes[last])
    assert until(cluster, "n2", "n4", "n5").raft.current_term == 2


def test_a_late_winner_completes_its_own_removal():
    cluster = elected_cluster()
    ask(cluster, remove("n2"))
    stop_at(cluster, lambda membership: "n2" not in membership.voters)
    cluster.deliver(*late_votes(cluster).values())
    assert cluster.leader().id == "n2"
    assert cluster.run(3_000, until=lambda: cluster.leaders() and cluster.leader().id != "n2")
    until(cluster, "n1", "n3")


@pytest.mark.parametrize(
    "fail",
    [
        pytest.param(lambda raft: raft.on_disk_full(True), id="full disk"),
        pytest.param(lambda raft: raft.on_log_writer_lost(), id="no log writer"),
        pytest.param(lambda raft: raft.on_applier_lost(), id="no applier"),
        pytest.param(lambda raft: raft.on_stalled(["frontend"]), id="stalled actor"),
    ],
)
def test_an_unfit_late_winner_makes_way(fail):
    cluster = elected_cluster()
    votes = late_votes(cluster)
    cluster.input(cluster["n2"], fail)
    cluster.deliver(*votes.values())
    assert cluster.run(1_000, until=lambda: cluster.leaders() and cluster.leader().id != "n2")


@pytest.mark.parametrize("message", [TimeoutNow(1), RequestVote(2, 1, 1, False, True)], ids=["candidate", "voter"])
@pytest.mark.parametrize("sync_ms", [0, 500, 5_000])
def test_the_timeout_allows_for_the_disk_until_it_counts_as_stalled(message, sync_ms):
    cluster = elected_cluster()
    node = cluster["n2"]
    tell(cluster, "n1", message)
    assert ms_until_pre_vote(cluster, node, sync_ms) is None
    cluster.complete(node)
    cluster.notify(node)
    waited_ms = ms_until_pre_vote(cluster, node)
    if sync_ms > SETTINGS.disk_stall_ms:
        assert waited_ms <= MAX_TIMEOUT_MS
    else:
        assert MIN_TIMEOUT_MS <= waited_ms - 2 * sync_ms <= MAX_TIMEOUT_MS


@pytest.mark.parametrize(
    ("writes_ms", "limit_ms"),
    [([], 300), ([200, 50], 1_000), ([900], 1_800), ([900, 0], 300), ([900] + 20 * [50], 500)],
)
def test_a_transfer_allows_for_the_recent_writes(writes_ms, limit_ms):
    cluster = elected_cluster()
    raft = cluster["n1"].raft
    for took_ms in writes_ms:
        raft.slowness.on_write(took_ms)
    cluster.isolate("n2")
    raft.transfer_leadership("n2")
    began_ms = cluster.now_ms
    assert cluster.run(5_000, until=lambda: not raft.leader.transferee)
    assert cluster.now_ms - began_ms == limit_ms


@pytest.mark.slow
@pytest.mark.parametrize(("leader_ms", "is_promoted"), [(1, False), (200, True)])
def test_a_slow_learner_is_promoted_only_if_the_leader_is_slow_too(leader_ms, is_promoted):
    cluster = elected_cluster(3, "n4")
    leader, learner = cluster["n1"], cluster["n4"]
    leader.raft.slowness.on_write(leader_ms)
    learner.disk.stalled = True
    ask(cluster, add("n4"))
    for _ in range(10):
        syncing = len(learner.disk.queue)
        cluster.propose(leader, b"x")
        cluster.run(200)
        cluster.complete(learner, syncing)
    assert ("n4" in members(leader).voters) == is_promoted
