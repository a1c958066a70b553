"""Dissertation, section 6.4: read-only queries without the log (ReadIndex)."""

from tests.unit.raft.cluster_harness import SETTINGS, Packet, elected_cluster
from zraft.messages import Heartbeat, HeartbeatResponse
from zraft.raft import RaftRole
from zraft.raft.read_index import ReadIndex


def rounds_sent(cluster):
    return [p.message.round for p in cluster.network if p.receiver == "n2" and type(p.message) is Heartbeat]


def test_all_reads_that_wait_share_one_round(cluster):
    leader = cluster["n1"]
    cluster.input(leader, lambda raft: raft.read(["a", "b"]), lambda raft: raft.read(["c"]))
    assert len(rounds_sent(cluster)) == 1
    cluster.read(leader, "d")
    cluster.read(leader, "e")
    assert len(rounds_sent(cluster)) == 1, "a round is in progress: they wait for the next"
    cluster.settle()
    assert [context for _, context in leader.answers] == ["a", "b", "c", "d", "e"]


def test_a_reply_from_an_older_round_or_term_does_not_count(cluster):
    leader = cluster["n1"]
    cluster.read(leader, "r")
    cluster.network.clear()
    cluster.deliver(Packet("n2", "n1", HeartbeatResponse(1, leader.raft.leader.read_index.round - 1)))
    cluster.deliver(Packet("n2", "n1", HeartbeatResponse(0, leader.raft.leader.read_index.round)))
    assert not leader.answers


def test_a_reply_to_a_delayed_heartbeat_of_an_earlier_term_does_not_count():
    """A follower replies to an old heartbeat with its current term, possibly before the read arrives."""
    earlier, later = ReadIndex(term=1), ReadIndex(term=2)
    for reads in (earlier, later):
        reads.add(["r"])
        reads.begin_round("n1", commit_index=5)
    later.on_acknowledged("n2", earlier.round)
    assert later.acknowledged == {"n1"}


def test_a_lost_round_is_repeated_with_the_next_heartbeat(cluster):
    cluster.read(cluster["n1"], "r")
    cluster.network.clear()
    cluster.run(SETTINGS.heartbeat_ms + 10)
    assert cluster["n1"].answers


def test_followers_and_deposed_leaders_reject_reads(cluster):
    leader = cluster["n1"]
    assert cluster.read(cluster["n2"], "at a follower") is False
    cluster.isolate("n1")
    cluster.read(leader, "in a round")
    cluster.read(leader, "waiting")
    cluster.run(4 * SETTINGS.election_timeout_ms[1])
    assert leader.raft.role is not RaftRole.LEADER
    assert leader.refused == ["in a round", "waiting"] and not leader.answers
    cluster.heal()
    cluster.run(2 * SETTINGS.election_timeout_ms[1])
    cluster.input(cluster.leader(), lambda raft: raft.transfer_leadership("n1"))
    cluster.run(200)
    cluster.read(leader, "as leader again")
    cluster.run(200)
    assert [context for _, context in leader.answers] == ["as leader again"], "what was refused is not answered too"


def test_a_single_node_answers_at_once():
    cluster = elected_cluster(1)
    cluster.read(cluster["n1"], "r")
    assert cluster["n1"].answers == [(1, "r")]
