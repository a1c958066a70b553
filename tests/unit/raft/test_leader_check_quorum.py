"""Dissertation, section 6.2: a leader that reaches no majority steps down; pauses do not count."""

import pytest

from tests.unit.raft.cluster_harness import MAX_TIMEOUT_MS, SETTINGS, Cluster
from zraft.raft import RaftRole


@pytest.mark.parametrize("late_ms", [0, SETTINGS.heartbeat_ms // 2])
def test_late_ticks_are_not_taken_for_a_pause(cluster, late_ms):
    """Otherwise a busy, partitioned leader would step down late."""
    cluster.isolate("n1")
    raft = cluster["n1"].raft
    began_ms = last_ms = raft.now_ms
    contacts = {peer: progress.last_contact_ms for peer, progress in raft.leader.progress.items()}
    while raft.role is RaftRole.LEADER:
        assert {peer: progress.last_contact_ms for peer, progress in raft.leader.progress.items()} == contacts
        last_ms += raft.tick_ms + late_ms
        raft.tick(last_ms)
    assert last_ms - began_ms <= 2 * MAX_TIMEOUT_MS


def test_a_leaders_pause_does_not_count_against_its_peers(cluster):
    cluster.now_ms += 60_000
    cluster.tick(cluster["n1"])
    assert cluster["n1"].raft.role is RaftRole.LEADER
    cluster.isolate("n1")
    assert cluster.run(2 * MAX_TIMEOUT_MS, until=lambda: cluster["n1"].raft.role is not RaftRole.LEADER), (
        "but only that time"
    )


def test_a_pause_postpones_a_followers_election_timeout(cluster):
    node = cluster["n3"]
    left_ms = node.raft.election_deadline_ms - cluster.now_ms
    cluster.now_ms += 60_000
    cluster.tick(node)
    assert node.raft.role is RaftRole.FOLLOWER
    assert left_ms - SETTINGS.heartbeat_ms <= node.raft.election_deadline_ms - cluster.now_ms <= left_ms


def test_a_pause_during_a_write_is_not_a_disk_stall(cluster):
    cluster.propose(cluster["n1"], b"x")
    cluster.now_ms += 60_000
    cluster.tick(cluster["n1"])
    assert cluster["n1"].raft.is_fit_to_lead() and cluster["n1"].raft.role is RaftRole.LEADER


def test_a_leader_retransmits_promptly_after_a_pause():
    cluster = Cluster(2)
    leader = cluster.elect("n1")
    cluster.run(200)
    cluster.propose(leader, b"before the pause")
    cluster.deliver(*cluster.network)
    cluster.complete(cluster["n2"])
    cluster.now_ms += 60_000
    leader.raft.link_ms = cluster.now_ms  # consensus reads the waiting acknowledgment before the tick
    cluster.deliver(*cluster.network)
    index = cluster.propose(leader, b"after the pause")
    cluster.network.clear()
    assert cluster.run(2 * MAX_TIMEOUT_MS, until=lambda: leader.raft.commit_index >= index)
