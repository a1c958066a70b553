"""A member that has lost acknowledged entries stops. One that merely lags does not."""

from copy import deepcopy

import pytest

from tests.unit.raft.cluster_harness import Packet
from tests.unit.raft.membership_scenes import STORES, add, ask, carry_out, elected_cluster, remove, until
from tests.wording import mentions
from zraft.actors.consensus.status import role_of
from zraft.messages import AppendEntries, Heartbeat
from zraft.raft.membership import Membership


def write(cluster, count):
    for _ in range(count):
        cluster.propose(cluster.leader(), b"x")
        cluster.run(20)
    cluster.run(100)


def roll_back(cluster, name, count):
    """Write `count` entries, then restart the node from an earlier copy of its disk."""
    node = cluster[name]
    copy = deepcopy(node.disk)
    write(cluster, count)
    cluster.stop(node)
    node.disk = copy
    cluster.start(node)
    return node


def sent(cluster, kind, receiver):
    return [packet for packet in cluster.sent if packet.receiver == receiver and type(packet.message) is kind]


@pytest.fixture
def cluster():
    return elected_cluster()


def test_a_member_that_lost_acknowledged_entries_stops(cluster):
    write(cluster, 3)
    node = roll_back(cluster, "n2", 1)
    assert node.raft.log.last_index == 4
    cluster.run(100)
    assert not node.running
    assert mentions(node.stop_reason, "entry 4 ... n1 ... entry 5")
    write(cluster, 1)
    assert cluster["n3"].raft.commit_index == 6, "the others go on"


def test_a_rollback_is_not_detected_after_a_leader_change(cluster):
    """docs/guides/troubleshooting.md warns of this limitation. The node catches up as if it had been offline."""
    node = roll_back(cluster, "n2", 5)
    cluster.stop(cluster["n1"])
    cluster["n2"].raft.election_deadline_ms = cluster.now_ms + 10_000
    assert cluster.run(3_000, until=cluster.leaders)
    cluster.run(200)
    assert node.running and node.applied == cluster["n3"].applied


def test_a_leader_does_not_flood_a_rolled_back_follower(cluster, monkeypatch):
    """The follower keeps running, as nodes of earlier versions do."""
    monkeypatch.setattr("zraft.raft.follower.on_log_lost", lambda *_: None)
    node = roll_back(cluster, "n2", 5)
    cluster["n1"].notes.clear()
    before = len(sent(cluster, AppendEntries, "n2"))
    write(cluster, 1)
    cluster.run(2_000)
    assert node.running and node.raft.log.last_index == 1
    assert len(sent(cluster, AppendEntries, "n2")) - before <= 20
    assert len(cluster["n1"].notes) <= 1, cluster["n1"].notes


# ---- nodes that must keep running


def test_a_member_that_was_away_catches_up(cluster):
    write(cluster, 3)
    cluster.isolate("n2")
    write(cluster, 5)
    cluster.heal()
    cluster.restart("n2")
    cluster.run(500)
    assert cluster["n2"].running and cluster["n2"].applied == cluster["n1"].applied


def test_a_member_that_lost_unacknowledged_entries_catches_up(cluster):
    cluster["n2"].disk.stalled = True
    write(cluster, 5)
    assert cluster["n2"].raft.log.last_index == 6 and len(cluster["n2"].disk.entries) == 1
    cluster.stop(cluster["n2"])
    cluster["n2"].disk.stalled = False
    cluster.start(cluster["n2"])
    cluster.run(500)
    assert cluster["n2"].running and cluster["n2"].applied == cluster["n1"].applied


def test_a_member_keeps_running_when_a_new_leader_truncates_its_log():
    """The truncated entries were acknowledged to the previous leader, but never committed."""
    cluster = elected_cluster(5)
    cluster.isolate("n1", "n2")
    cluster.propose(cluster["n1"], *[b"never committed"] * 20)
    cluster.settle()
    assert cluster["n1"].raft.leader.progress["n2"].match_index == 21
    late = [packet for packet in cluster.sent if type(packet.message) is Heartbeat and packet.receiver == "n2"]
    assert cluster.run(2_000, until=lambda: any(node.id in ("n3", "n4", "n5") for node in cluster.leaders()))
    cluster.heal()
    cluster.run(500)
    assert cluster["n2"].raft.log.last_index < 21
    cluster.deliver(*late)
    cluster.run(100)
    assert all(node.running for node in cluster.nodes.values())


@pytest.mark.slow
def test_a_member_that_joined_with_a_snapshot_stays():
    cluster = elected_cluster(3, "n4")
    write(cluster, 10)
    for _ in range(2):
        cluster.take_snapshot(cluster["n1"])
        write(cluster, 2)
    carry_out(cluster, add("n4"), "n1", "n2", "n3", "n4")
    assert cluster["n4"].raft.snapshot.index and cluster["n4"].running
    cluster.restart("n4")
    write(cluster, 1)
    assert cluster["n4"].running and cluster["n4"].raft.commit_index == cluster["n1"].raft.commit_index


def added_again(cluster):
    """Replace n3 with an empty node. Return it and the last heartbeat sent to its predecessor."""
    write(cluster, 10)
    late = sent(cluster, Heartbeat, "n3")[-1].message
    assert late.leader_commit == 11
    carry_out(cluster, remove("n3"), "n1", "n2")
    node = cluster.join("n3", 333)
    cluster.drop = lambda packet: packet.receiver == "n3"
    ask(cluster, add("n3"), {"n3": 333})
    cluster.settle()
    cluster.drop = lambda packet: False
    return node, late


@pytest.mark.slow
@pytest.mark.parametrize("held", [0, 1, 5, 11, 12, 13])
def test_a_delayed_heartbeat_for_its_predecessor_does_not_stop_a_member(cluster, held):
    """The frame may even carry the new store id, because the transport looks it up at send time."""
    node, late = added_again(cluster)
    entries = tuple(cluster["n1"].entry(index) for index in range(1, held + 1))
    cluster.deliver(Packet("n1", "n3", AppendEntries(1, 0, 0, 0, entries), STORES["n1"], 333))
    assert node.raft.log.last_index == held
    cluster.deliver(Packet("n1", "n3", late, STORES["n1"], 333))
    assert node.running
    until(cluster, "n1", "n2", "n3")
    assert node.applied == cluster["n1"].applied


def test_a_member_added_again_that_loses_its_log_stops(cluster):
    node, _ = added_again(cluster)
    until(cluster, "n1", "n2", "n3")
    assert Membership.decode(cluster["n1"].entry(node.raft.config_index).data).stores["n3"] == 333
    roll_back(cluster, "n3", 3)
    cluster.run(100)
    assert not node.running


def test_a_member_rolled_back_to_before_it_joined_logs_a_warning():
    """Its log has no record of its membership, so it keeps waiting to be added."""
    cluster = elected_cluster(3, "n4")
    copy = deepcopy(cluster["n4"].disk)
    carry_out(cluster, add("n4"), "n1", "n2", "n3", "n4")
    node = cluster["n4"]
    cluster.stop(node)
    node.disk, node.notes = copy, []
    cluster.start(node)
    cluster.run(500)
    assert node.running and role_of(node.raft) == "joining"
    [note] = [note for note in node.notes if "replaced by an older copy" in note]
    assert mentions(note, "aside ... members replace n4")
