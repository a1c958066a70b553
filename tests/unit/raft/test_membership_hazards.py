"""Hazards of membership changes: reused node names, and changes that would lose the quorum."""

import pytest

from tests.unit.raft.cluster_harness import Packet
from tests.unit.raft.membership_scenes import (
    STORES,
    add,
    ask,
    carry_out,
    change_to,
    elected_cluster,
    members,
    remove,
    until,
)
from zraft.actors.consensus.status import role_of
from zraft.messages import AppendEntries, EntryKind, Heartbeat, HeartbeatResponse, Removed, RequestVote, VoteResponse
from zraft.raft import Membership, RaftRole
from zraft.raft.change import ChangeRejected


def test_new_disk_is_a_new_node__an_old_configuration_does_not_misdirect_replies():
    """n5 has n2's removal but not its addition. A restart resets its commit index, so older configurations count."""
    cluster = elected_cluster(5)
    carry_out(cluster, remove("n2"), "n1", "n3", "n4", "n5")
    cluster.run(300)
    cluster.isolate("n5")
    cluster.join("n2", 222)
    carry_out(cluster, add("n2"), "n1", "n2", "n3", "n4", "n5", stores={"n2": 222})
    cluster.input(cluster["n1"], lambda raft: raft.transfer_leadership("n2"))
    cluster.run(100)
    cluster.stop(cluster["n5"])
    cluster.start(cluster["n5"])
    assert "n2" not in members(cluster["n5"]).members
    assert [config.stores["n2"] for config in cluster["n5"].raft.configs_in_doubt() if "n2" in config.stores]
    cluster.heal()
    cluster.run(1_000)
    assert cluster["n2"].raft.role is RaftRole.LEADER
    assert cluster["n5"].raft.commit_index == cluster["n2"].raft.commit_index
    assert not cluster["n5"].raft.unknown_stores


def test_new_disk_is_a_new_node__deferred_replies_to_a_predecessor_are_dropped():
    cluster = elected_cluster()
    raft = cluster["n3"].raft
    raft.step("n2", RequestVote(9, 99, 9, False, True), STORES["n2"])
    raft.step("n2", Heartbeat(9, 0, 1), 222)
    output = raft.take_output()
    responses = [*output.messages, *(output.write.responses if output.write else [])]
    assert [type(message) for _, message in responses] == [HeartbeatResponse]
    assert raft.unknown_stores == {"n2": 222}


def test_new_disk_is_a_new_node__immediate_replies_to_a_predecessor_are_dropped():
    cluster = elected_cluster()
    raft = cluster["n3"].raft
    late = RequestVote(raft.current_term - 1, 9, 1, False, True)
    raft.step("n2", late, STORES["n2"])
    raft.step("n2", late, 222)
    assert [type(message) for _, message in raft.take_output().messages] == [VoteResponse]


def test_no_campaign_in_vain__a_replaced_node_is_notified_although_its_name_is_reused():
    """n2 was replaced while its machine was down. The old machine returns, unaware of that."""
    cluster = elected_cluster()
    log = cluster["n2"].raft.log
    last = (log.last_index, log.last_term)
    carry_out(cluster, remove("n2"), "n1", "n3")
    cluster.join("n2", 222)
    carry_out(cluster, add("n2"), "n1", "n2", "n3", stores={"n2": 222})
    for store in (STORES["n2"], 222):
        sent_before = len(cluster.sent)
        cluster.deliver(Packet("n2", "n1", RequestVote(cluster["n1"].raft.current_term + 1, *last, True, False), store))
        told = [packet.meant_for for packet in cluster.sent[sent_before:] if type(packet.message) is Removed]
        assert told == ([store] if store == STORES["n2"] else [])


def test_no_campaign_in_vain__a_lagging_node_does_not_send_removed_to_a_new_member():
    cluster = elected_cluster(5)
    cluster.isolate("n5")
    carry_out(cluster, remove("n2"), "n1", "n3", "n4", "n5")
    cluster.join("n2", 222)
    cluster.isolate("n5")
    carry_out(cluster, add("n2"), "n1", "n2", "n3", "n4", "n5", stores={"n2": 222})
    log, sent_before = cluster["n2"].raft.log, len(cluster.sent)
    assert members(cluster["n5"]).stores["n2"] == STORES["n2"]
    cluster.heal()
    cluster.deliver(Packet("n2", "n5", RequestVote(9, log.last_index, log.last_term, True, False), 222))
    assert not [packet for packet in cluster.sent[sent_before:] if type(packet.message) is Removed]


def test_a_change_that_would_lose_the_quorum_is_rejected():
    cluster = elected_cluster()
    cluster.stop(cluster["n3"])
    cluster.run(500)
    with pytest.raises(ChangeRejected, match="no response from n3"):
        ask(cluster, remove("n2"))
    assert set(members(cluster["n1"]).voters) == {"n1", "n2", "n3"} and not members(cluster["n1"]).is_changing
    carry_out(cluster, remove("n3"), "n1", "n2")


def test_a_peer_counts_as_unresponsive_until_it_answers_the_new_leader():
    cluster = elected_cluster()
    cluster.stop(cluster["n3"])
    cluster.input(cluster["n1"], lambda raft: raft.transfer_leadership("n2"))
    assert cluster.run(500, until=lambda: (leader := cluster["n2"].raft.leader) and leader.knows_commit_index)
    with pytest.raises(ChangeRejected, match="no response from n3"):
        ask(cluster, remove("n1"), name="n2")


def silenced():
    """Start a change to voters n3 and n4, and stop n3 before n4 has caught up."""
    cluster = elected_cluster(3, "n4")
    cluster.isolate("n4")
    ask(cluster, change_to("n3", "n4", new=("n4",)))
    cluster.stop(cluster["n3"])
    cluster.run(500)
    cluster.heal()
    cluster.run(2_000)
    assert members(cluster["n1"]).target == ("n3", "n4")
    return cluster


def test_a_change_waits_for_unresponsive_voters_and_then_resumes():
    cluster = silenced()
    assert not members(cluster["n1"]).outgoing
    cluster.restart("n3")
    until(cluster, "n3", "n4")


def test_setting_the_current_voters_cancels_a_waiting_change():
    cluster = silenced()
    with pytest.raises(ChangeRejected, match="another change is in progress"):
        ask(cluster, remove("n3"))
    carry_out(cluster, change_to("n1", "n2", "n3"), "n1", "n2", "n3")
    assert set(members(cluster["n1"]).learners) == {"n4"}


def removed_alone():
    """Return a cluster in which only the leader n1 has the entry that makes n2 the sole voter."""
    cluster = elected_cluster(2)

    def is_final(packet):
        entries = packet.message.entries if type(packet.message) is AppendEntries else ()
        configs = [Membership.decode(entry.data) for entry in entries if entry.kind == EntryKind.CONFIG]
        return any(not config.is_changing for config in configs)

    cluster.drop = is_final
    ask(cluster, remove("n1"))
    cluster.run(100)
    cluster.drop = lambda packet: False
    assert list(members(cluster["n1"]).voters) == ["n2"] and members(cluster["n2"]).outgoing
    return cluster


def test_a_node_campaigns_to_commit_its_own_removal():
    """Dissertation 4.2.2: it has the longest log, so no other node can be elected."""
    cluster = removed_alone()
    cluster.restart("n1")
    until(cluster, "n2")
    assert cluster.leaders() == [cluster["n2"]]


def test_a_removed_node_stops_campaigning_once_its_removal_commits():
    cluster = removed_alone()
    cluster.restart("n1")
    until(cluster, "n2")
    cluster.cut = {("n1", "n2"), ("n2", "n1")}
    cluster.run(1_000)
    cluster.heal()
    cluster.run(1_000)
    term, sent_before = cluster["n2"].raft.current_term, len(cluster.sent)
    cluster.run(2_000)
    assert role_of(cluster["n1"].raft) == "removed"
    assert not [packet for packet in cluster.sent[sent_before:] if packet.sender == "n1"]
    assert cluster["n2"].raft.current_term == term


def test_a_removed_node_with_an_outdated_commit_index_is_notified():
    cluster = removed_alone()
    cluster.restart("n1")
    until(cluster, "n2")
    cluster.restart("n1")
    cluster.run(1_000)
    raft, sent_before = cluster["n1"].raft, len(cluster.sent)
    assert raft.commit_index < raft.config_index == raft.removed_at
    cluster.run(2_000)
    assert not [packet for packet in cluster.sent[sent_before:] if packet.sender == "n1"]
