"""Dissertation, section 3.10: leadership transfer."""

from tests.unit.raft.cluster_harness import SETTINGS, Packet, led
from zraft.messages import RequestVote, TimeoutNow
from zraft.raft import Role


def transfer(cluster, target=""):
    return cluster.input(cluster["n1"], lambda raft: raft.transfer_leadership(target))


def test_a_lost_timeout_now_is_repeated(cluster):
    transfer(cluster, "n2")
    cluster.network.clear()
    cluster.run(SETTINGS.heartbeat_ms + 10)
    assert cluster["n2"].raft.role is Role.LEADER


def test_timeout_now_twice_or_late_deposes_nobody(cluster):
    transfer(cluster, "n2")
    cluster.settle()
    late = Packet("n1", "n2", TimeoutNow(1))
    cluster.deliver(late, late)
    cluster.run(500)
    assert cluster["n2"].raft.role is Role.LEADER and cluster["n2"].raft.current_term == 2


def test_what_cannot_be_done_is_refused_in_words(cluster):
    assert cluster.input(cluster["n2"], lambda raft: raft.transfer_leadership("n1")) == "not the leader"
    assert "n9 is not a voting member" in transfer(cluster, "n9") and "n2, n3" in transfer(cluster, "n9")
    assert transfer(cluster, "n1") == "", "it leads already"
    assert cluster["n1"].raft.leader.transferee is None
    assert transfer(led(1)) == "there is no other voting member"


def test_a_target_with_a_stalled_disk_does_not_campaign(cluster):
    cluster.input(cluster["n2"], lambda raft: raft.on_disk_full(True))
    cluster.deliver(Packet("n1", "n2", TimeoutNow(1)))
    assert cluster["n2"].raft.role is Role.FOLLOWER and cluster["n2"].raft.current_term == 1


def test_the_elections_after_a_failed_transfer_are_ordinary_ones_again(cluster):
    """Else a node that was asked once would, for ever after, be let past the others' loyalty to a living leader, and
    raise the term without being able to win (no-campaign-in-vain)."""
    target = cluster["n2"]
    cluster.drop = lambda packet: type(packet.message) is RequestVote and packet.message.transfer
    cluster.deliver(Packet("n1", "n2", TimeoutNow(1)))
    cluster.drop = lambda packet: packet.receiver == "n2"
    assert cluster.run(3000, until=lambda: target.raft.role is Role.PRE_CANDIDATE and cluster.leaders())
    assert target.raft.current_term == 2
    asked = [p.message for p in cluster.sent if p.sender == "n2" and type(p.message) is RequestVote]
    assert asked[-1].pre_vote and not asked[-1].transfer


def test_who_has_not_read_its_clock_yet_does_not_take_over(cluster):
    """Its log's clock would begin at 0 and jump by the uptime of the machine: every session would end."""
    cluster["n3"].begin()
    cluster.deliver(Packet("n1", "n3", TimeoutNow(1)))
    cluster.settle()
    assert cluster["n3"].raft.role is Role.FOLLOWER
    cluster.tick(cluster["n3"])
    transfer(cluster, "n3")
    cluster.run(300, until=lambda: cluster["n3"].raft.role is Role.LEADER)
    assert cluster["n3"].raft.role is Role.LEADER
    cluster.propose(cluster["n3"], b"x")
    times = [cluster["n3"].entry(index).time_ms for index in range(1, cluster["n3"].raft.log.last_index + 1)]
    assert times[-1] - times[0] < 1_000
