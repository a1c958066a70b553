"""Selection of the preferred quorum, and its use for reads and batched replication."""

import pytest

from tests.unit.raft.cluster_harness import SETTINGS, Cluster, elected_cluster
from zraft.messages import AppendEntries, Heartbeat
from zraft.raft import Address, Membership, RaftRole
from zraft.raft.preferred_quorum import SWITCH_AFTER_HEARTBEATS, PreferredQuorum

pytestmark = pytest.mark.slow

EACH_MS = 2  # from one write to the next
THREE, FIVE = (Membership(1, {f"n{n}": Address(f"c{n}", f"p{n}") for n in range(1, size + 1)}) for size in (3, 5))


def after_answers(quorum, *answers, members=THREE, held=1):
    """Return the preferred quorum once these followers have answered a heartbeat, in this order."""
    for peer in answers:
        quorum.on_response(peer, held, quorum.heartbeat_round)
    quorum.on_heartbeat("n1", members, quorum.heartbeat_round + 1, 1)
    return quorum.members


# ---- selection


def test_the_first_followers_to_form_a_quorum_are_preferred():
    assert after_answers(PreferredQuorum(1), "n3", "n2") == ("n3",)
    assert after_answers(PreferredQuorum(1), "n4", "n2", "n5", "n3", members=FIVE) == ("n4", "n2")


def test_no_follower_is_preferred_until_a_quorum_replies():
    assert after_answers(PreferredQuorum(1), "n4", members=FIVE) == ()


def test_a_learner_is_never_preferred():
    learning = THREE._replace(voters={name: THREE.voters[name] for name in ("n1", "n2")}, learners=THREE.voters)
    assert after_answers(PreferredQuorum(1), "n3", "n2", members=learning) == ("n2",)


def test_consistently_faster_followers_become_preferred():
    quorum = PreferredQuorum(1)
    after_answers(quorum, "n3", "n2")
    for _ in range(2):
        for _ in range(SWITCH_AFTER_HEARTBEATS - 1):
            assert after_answers(quorum, "n2", "n3") == ("n3",)
        assert after_answers(quorum, "n3", "n2") == ("n3",)
    for _ in range(SWITCH_AFTER_HEARTBEATS):
        after_answers(quorum, "n2", "n3")
    assert quorum.members == ("n2",)


def test_an_unresponsive_follower_is_replaced_immediately():
    quorum = PreferredQuorum(1)
    after_answers(quorum, "n3", "n2")
    assert after_answers(quorum, "n2") == ("n2",)


def test_an_answer_to_an_older_heartbeat_or_without_all_entries_does_not_count():
    quorum = PreferredQuorum(1)
    after_answers(quorum)
    quorum.on_response("n3", 1, quorum.heartbeat_round - 1)
    assert after_answers(quorum, "n2", held=0) == ()


# ---- reads ---------------------------------------------------------------------------------------------------------


def with_fast_n3():
    """n1 leads, and n3 answers first."""
    cluster = elected_cluster()
    cluster["n1"].raft.leader.preferred_quorum.members = ("n3",)
    return cluster


def asked(cluster):
    return {packet.receiver for packet in cluster.network if type(packet.message) is Heartbeat}


def find_late(cluster, leader):
    """Do what the consensus actor does when its patience has run out."""
    leader.raft.leader.on_late()
    cluster.input(leader)
    cluster.settle()


def test_a_read_round_goes_only_to_the_preferred_quorum():
    cluster = with_fast_n3()
    cluster.read(cluster["n1"], "r")
    assert asked(cluster) == {"n3"}
    cluster.settle()
    assert cluster["n1"].answers


def test_a_read_round_is_broadcast_after_a_membership_change():
    cluster = with_fast_n3()
    cluster.reconfigure(cluster["n1"], cluster["n1"].raft.membership.voters)
    cluster.network.clear()
    cluster.read(cluster["n1"], "r")
    assert asked(cluster) == {"n2", "n3"}


def test_a_read_round_is_broadcast_if_the_preferred_quorum_is_silent():
    cluster = with_fast_n3()
    leader = cluster["n1"]
    cluster.isolate("n3")
    cluster.read(leader, "r")
    cluster.settle()
    assert not leader.answers and leader.raft.leader.awaited is not None
    find_late(cluster, leader)
    cluster.read(leader, "the next one does not wait")
    cluster.settle()
    assert len(leader.answers) == 2 and leader.raft.leader.awaited is None
    cluster.run(2 * SETTINGS.heartbeat_ms)
    assert leader.raft.leader.preferred_quorum.members == ("n2",)


# ---- batched replication


def write(cluster, count=1):
    """Commit `count` writes serially, one every `EACH_MS`."""
    leader = cluster.leader()
    for _ in range(count):
        cluster.propose(leader, b"x")
        cluster.settle()
        cluster.now_ms += EACH_MS
        if cluster.now_ms >= leader.raft.now_ms + leader.raft.tick_ms:
            cluster.tick()
            cluster.settle()


def in_series(size=3):
    cluster = Cluster(size)
    leader = cluster.elect("n1")
    write(cluster, 6 * SETTINGS.heartbeat_ms // EACH_MS)
    quorum = leader.raft.leader.preferred_quorum
    assert len(quorum.members) == len(quorum.batched) == size // 2
    return cluster, leader, quorum


def appends(cluster):
    """Return the entry count of each AppendEntries by receiver, and clear the record."""
    sent = {}
    for packet in cluster.sent:
        if type(packet.message) is AppendEntries:
            sent.setdefault(packet.receiver, []).append(len(packet.message.entries))
    cluster.sent.clear()
    return sent


def test_other_followers_get_entries_in_batches():
    cluster, _, quorum = in_series()
    (preferred,), (other,) = quorum.members, quorum.batched
    cluster.sent.clear()
    count = SETTINGS.heartbeat_ms // EACH_MS
    write(cluster, count)
    sent = appends(cluster)
    assert sent[preferred] == [1] * count
    assert sent[other] == [count]


def test_batching_begins_however_slowly_the_writes_follow_each_other():
    cluster = elected_cluster()
    for _ in range(8):
        cluster.propose(cluster["n1"], b"x")
        cluster.run(SETTINGS.heartbeat_ms * 2 // 5)
    assert cluster["n1"].raft.leader.preferred_quorum.batched


def test_an_occasional_write_goes_to_all_followers_immediately():
    cluster, leader, _ = in_series()
    cluster.run(2 * SETTINGS.heartbeat_ms)
    cluster.sent.clear()
    cluster.propose(leader, b"x")
    assert appends(cluster) == {"n2": [1], "n3": [1]}
    assert leader.raft.leader.awaited is None


def test_a_failed_preferred_follower_delays_writes_briefly_and_is_replaced():
    cluster, leader, quorum = in_series()
    (preferred,), (other,) = quorum.members, quorum.batched
    cluster.isolate(preferred)
    last = cluster.propose(leader, b"x")
    cluster.settle()
    assert leader.raft.commit_index == leader.raft.leader.awaited == last - 1
    find_late(cluster, leader)
    write(cluster)
    assert leader.raft.commit_index == last + 1
    write(cluster, 3 * SETTINGS.heartbeat_ms // EACH_MS)
    assert quorum.members == (other,)


def test_a_follower_with_a_slow_disk_is_not_preferred():
    """It answers heartbeats first, but acknowledges entries last."""
    cluster, leader, quorum = in_series()
    slow = quorum.members[0]
    for _ in range((SWITCH_AFTER_HEARTBEATS + 2) * SETTINGS.heartbeat_ms // EACH_MS):
        cluster.propose(leader, b"x")
        cluster[slow].disk.stalled = True
        cluster.settle()
        cluster.now_ms += EACH_MS
        if cluster.now_ms >= leader.raft.now_ms + leader.raft.tick_ms:
            cluster.tick()
            cluster.settle()
        cluster[slow].disk.stalled = False
        cluster.settle()
    assert leader.raft.role is RaftRole.LEADER
    assert quorum.members != (slow,)


def test_a_successor_outside_the_preferred_quorum_gets_its_entries_at_once():
    cluster, leader, quorum = in_series()
    (other,) = quorum.batched
    cluster.propose(leader, b"x")
    assert leader.raft.transfer_leadership(other) == ""
    cluster.input(leader)
    cluster.settle()
    assert cluster.leader().id == other


def test_one_silent_follower_makes_the_whole_preferred_quorum_late():
    cluster, leader, quorum = in_series(5)
    cluster.isolate(quorum.members[0])
    last = cluster.propose(leader, b"x")
    cluster.settle()
    assert leader.raft.commit_index == leader.raft.leader.awaited == last - 1
    find_late(cluster, leader)
    assert leader.raft.commit_index == last


def test_batching_resumes_after_the_preferred_quorum_was_late():
    cluster, leader, quorum = in_series()
    find_late(cluster, leader)
    write(cluster, 2 * SETTINGS.heartbeat_ms // EACH_MS)
    cluster.sent.clear()
    cluster.propose(leader, b"x")
    assert tuple(appends(cluster)) == quorum.members


def test_no_follower_is_batched_until_one_is_preferred():
    """Otherwise no follower would get an entry before the next heartbeat."""
    quorum = PreferredQuorum(1)
    quorum.appends = 10
    assert after_answers(quorum) == quorum.batched == ()
