"""A member whose log ends before what it had confirmed stops: its disk went back in time. One that lags does not."""

from copy import deepcopy

import pytest

from tests.unit.raft.cluster_harness import Packet
from tests.unit.raft.membership_scenes import STORES, add, ask, carry_out, led, remove, until
from zraft.actors.consensus.status import role_of
from zraft.messages import AppendEntries, Heartbeat
from zraft.raft.membership import Membership


def write(cluster, count):
    for _ in range(count):
        cluster.propose(cluster.leader(), b"x")
        cluster.run(20)
    cluster.run(100)


def put_back(cluster, name, count):
    """The node writes so many more entries, and starts with a copy of its disk from before."""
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
    return led()


def test_a_member_that_lost_what_it_had_confirmed_stops_and_says_what_to_do(cluster):
    write(cluster, 3)
    node = put_back(cluster, "n2", 1)
    assert node.raft.log.last_index == 4
    cluster.run(100)
    assert not node.running
    assert "its log ends with entry 4, but n1 has its acknowledgment of entry 5" in node.stop_reason
    assert "remove n2 from the cluster and add it again" in node.stop_reason
    write(cluster, 1)
    assert cluster["n3"].raft.commit_index == 6, "the others go on"


def test_nobody_can_tell_after_the_leader_has_changed(cluster):
    """What docs/OPERATIONS.md says. This node holds less than it confirmed, and catches up like one that was away."""
    node = put_back(cluster, "n2", 5)
    cluster.stop(cluster["n1"])
    cluster["n2"].raft.election_deadline_ms = cluster.now_ms + 10_000
    assert cluster.run(3_000, until=cluster.leaders)
    cluster.run(200)
    assert node.running and node.applied == cluster["n3"].applied


def test_a_leader_does_not_ask_again_and_again_who_lost_its_log_and_does_not_stop(cluster, monkeypatch):
    """As a node of an earlier version."""
    monkeypatch.setattr("zraft.raft.follower.on_log_lost", lambda *_: None)
    node = put_back(cluster, "n2", 5)
    cluster["n1"].notes.clear()
    before = len(sent(cluster, AppendEntries, "n2"))
    write(cluster, 1)
    cluster.run(2_000)
    assert node.running and node.raft.log.last_index == 1
    assert len(sent(cluster, AppendEntries, "n2")) - before <= 20
    assert len(cluster["n1"].notes) <= 1, cluster["n1"].notes


# ---- who must not stop -----------------------------------------------------------------------------------------------


def test_a_member_that_was_away_catches_up(cluster):
    write(cluster, 3)
    cluster.isolate("n2")
    write(cluster, 5)
    cluster.heal()
    cluster.restart("n2")
    cluster.run(500)
    assert cluster["n2"].running and cluster["n2"].applied == cluster["n1"].applied


def test_a_member_that_lost_what_it_had_not_confirmed_catches_up(cluster):
    cluster["n2"].disk.stalled = True
    write(cluster, 5)
    assert cluster["n2"].raft.log.last_index == 6 and len(cluster["n2"].disk.entries) == 1
    cluster.stop(cluster["n2"])
    cluster["n2"].disk.stalled = False
    cluster.start(cluster["n2"])
    cluster.run(500)
    assert cluster["n2"].running and cluster["n2"].applied == cluster["n1"].applied


def test_a_member_whose_entries_a_new_leader_removes_follows_it():
    """They were confirmed to the leader before, and never committed."""
    cluster = led(5)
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


def test_a_member_that_joined_with_a_snapshot_stays():
    cluster = led(3, "n4")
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
    """n3, removed and added with an empty disk, and the last heartbeat to what it was before."""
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


@pytest.mark.parametrize("held", [0, 1, 5, 11, 12, 13])
def test_a_late_heartbeat_for_what_a_member_was_before_it_was_added_again_stops_nobody(cluster, held):
    """However much the new member holds by then, and even if the frame names its new data directory: who sends it
    looks that up when it leaves."""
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
    put_back(cluster, "n3", 3)
    cluster.run(100)
    assert not node.running


def test_a_member_that_is_put_back_to_when_it_waited_to_be_added_says_what_may_have_happened():
    """Its log does not tell that it was a member; it goes on waiting."""
    cluster = led(3, "n4")
    copy = deepcopy(cluster["n4"].disk)
    carry_out(cluster, add("n4"), "n1", "n2", "n3", "n4")
    node = cluster["n4"]
    cluster.stop(node)
    node.disk, node.notes = copy, []
    cluster.start(node)
    cluster.run(500)
    assert node.running and role_of(node.raft) == "joining"
    [note] = [note for note in node.notes if "replaced by an older copy" in note]
    assert "remove n4 from the cluster and add it again as a new node, with an empty data directory" in note
