"""Dissertation, section 3.10: leadership transfer."""

from tests.unit.raft.cluster_harness import SETTINGS, Packet, elected_cluster
from zraft.messages import RequestVote, TimeoutNow
from zraft.raft import RaftRole


def transfer(cluster, target=""):
    return cluster.input(cluster["n1"], lambda raft: raft.transfer_leadership(target))


def test_a_lost_timeout_now_is_repeated(cluster):
    transfer(cluster, "n2")
    cluster.network.clear()
    cluster.run(SETTINGS.heartbeat_ms + 10)
    assert cluster["n2"].raft.role is RaftRole.LEADER


def test_a_duplicate_or_late_timeout_now_is_ignored(cluster):
    transfer(cluster, "n2")
    cluster.settle()
    late = Packet("n1", "n2", TimeoutNow(1))
    cluster.deliver(late, late)
    cluster.run(500)
    assert cluster["n2"].raft.role is RaftRole.LEADER and cluster["n2"].raft.current_term == 2


def test_an_invalid_transfer_is_rejected_with_a_reason(cluster):
    assert cluster.input(cluster["n2"], lambda raft: raft.transfer_leadership("n1")) == "not the leader"
    assert "n9 is not a voting member" in transfer(cluster, "n9") and "n2, n3" in transfer(cluster, "n9")
    assert transfer(cluster, "n1") == "", "it leads already"
    assert cluster["n1"].raft.leader.transferee is None
    assert transfer(elected_cluster(1)) == "there is no other voting member"


def test_a_target_with_a_stalled_disk_does_not_campaign(cluster):
    cluster.input(cluster["n2"], lambda raft: raft.on_disk_full(True))
    cluster.deliver(Packet("n1", "n2", TimeoutNow(1)))
    assert cluster["n2"].raft.role is RaftRole.FOLLOWER and cluster["n2"].raft.current_term == 1


def test_elections_after_a_failed_transfer_use_pre_vote(cluster):
    """Otherwise the target would keep bypassing leader stickiness and raising the term (no-campaign-in-vain)."""
    target = cluster["n2"]
    cluster.drop = lambda packet: type(packet.message) is RequestVote and packet.message.transfer
    cluster.deliver(Packet("n1", "n2", TimeoutNow(1)))
    cluster.drop = lambda packet: packet.receiver == "n2"
    assert cluster.run(3000, until=lambda: target.raft.role is RaftRole.PRE_CANDIDATE and cluster.leaders())
    assert target.raft.current_term == 2
    asked = [p.message for p in cluster.sent if p.sender == "n2" and type(p.message) is RequestVote]
    assert asked[-1].pre_vote and not asked[-1].transfer


def test_a_node_does_not_take_over_before_its_first_tick(cluster):
    """The log clock would jump by the machine's uptime and expire every session."""
    cluster["n3"].begin()
    cluster.deliver(Packet("n1", "n3", TimeoutNow(1)))
    cluster.settle()
    assert cluster["n3"].raft.role is RaftRole.FOLLOWER
    cluster.tick(cluster["n3"])
    transfer(cluster, "n3")
    cluster.run(300, until=lambda: cluster["n3"].raft.role is RaftRole.LEADER)
    assert cluster["n3"].raft.role is RaftRole.LEADER
    cluster.propose(cluster["n3"], b"x")
    times = [cluster["n3"].entry(index).time_ms for index in range(1, cluster["n3"].raft.log.last_index + 1)]
    assert times[-1] - times[0] < 1_000
