"""Online membership changes (paper 6; dissertation 4): own-commit-first, one-change-at-a-time,
majorities-of-voters, learner-before-voter."""

import json

import pytest

from tests.unit.raft.cluster_harness import SETTINGS, Packet
from tests.unit.raft.membership_scenes import (
    STORES,
    add,
    ask,
    at,
    carry_out,
    change_to,
    done,
    elected_cluster,
    members,
    remove,
    until,
)
from tests.wording import facts
from zraft.messages import AppendResponse, HeartbeatResponse, TimeoutNow
from zraft.raft import Address, Membership, RaftRole
from zraft.raft.change import ChangeRejected, parse_change
from zraft.raft.progress import Progress

# ---- the steps of a change


def test_the_first_election_records_all_store_ids():
    assert members(elected_cluster()["n2"]).stores == {name: STORES[name] for name in ("n1", "n2", "n3")}


def test_learner_before_voter__a_lagging_learner_is_not_promoted():
    cluster = elected_cluster(3, "n4")
    cluster.isolate("n4")
    ask(cluster, add("n4"))
    cluster.run(3_000)
    assert members(cluster["n1"]).target and "n4" not in members(cluster["n1"]).electorate
    assert cluster.propose(cluster["n1"], b"x") and cluster.run(100) is False
    assert cluster["n1"].raft.commit_index == cluster["n1"].raft.log.last_index
    cluster.heal()
    until(cluster, "n1", "n2", "n3", "n4")


def test_learner_before_voter__an_unresponsive_learner_is_not_promoted():
    cluster = elected_cluster(3, "n4")
    ask(cluster, add("n4", learner=True))
    cluster.run(1_000)
    cluster.isolate("n4")
    cluster.run(SETTINGS.election_timeout_ms[0] + 60)
    ask(cluster, {"op": "promote", "id": "n4"})
    cluster.run(2_000)
    assert "n4" not in members(cluster["n1"]).electorate


def test_learner_before_voter__promotion_requires_short_catch_up_rounds():
    """Each round covers the entries that existed when it started (dissertation 4.2.1)."""
    progress = Progress(1_000, 0)

    def holds(match_index, last_index, now_ms):
        progress.last_contact_ms = now_ms
        progress.matched(match_index, now_ms)
        progress.follow_round(last_index, now_ms)
        return progress.is_caught_up(now_ms, max_round_ms=150, max_silence_ms=150)

    assert not holds(999, 1_500, 50), "the first round has not ended"
    assert not holds(1_000, 2_000, 400), "it took longer than an election"
    assert not holds(1_999, 2_100, 500)
    assert holds(2_000, 2_200, 550), "the second did not"
    assert holds(2_199, 9_000, 700)
    assert not holds(2_199, 9_000, 701), "but the third does"


def test_removing_the_learner_cancels_a_stuck_addition():
    cluster = elected_cluster(3, "n4")
    cluster.isolate("n4")
    ask(cluster, add("n4"))
    cluster.settle()
    ask(cluster, remove("n4"))
    cluster.settle()
    assert done(cluster, "n1", "n2", "n3") and not members(cluster["n1"]).learners
    assert "n4" not in members(cluster["n1"]).stores


def test_stuck_additions_are_canceled_one_at_a_time_although_the_rest_has_no_quorum():
    cluster = elected_cluster(1, "n2", "n3")
    cluster.isolate("n1")
    ask(cluster, change_to("n1", "n2", "n3", new=("n2", "n3")))
    cluster.settle()
    ask(cluster, remove("n2"))
    cluster.settle()
    assert members(cluster["n1"]).target == ("n1", "n3")
    ask(cluster, remove("n3"))
    cluster.settle()
    assert not members(cluster["n1"]).is_changing and list(members(cluster["n1"]).members) == ["n1"]


def test_progress_is_kept_only_for_remaining_members():
    cluster = elected_cluster(3, "n4")
    before = cluster["n1"].raft.leader.progress["n2"]
    carry_out(cluster, change_to("n1", "n2", "n4", new=("n4",)), "n1", "n2", "n4")
    assert cluster["n1"].raft.leader.progress["n2"] is before and set(cluster["n1"].raft.leader.progress) == {
        "n2",
        "n4",
    }
    assert set(members(cluster["n1"]).stores) == {"n1", "n2", "n4"}


def test_a_removed_leader_whose_successor_does_not_take_over_steps_down():
    cluster = elected_cluster()
    cluster.drop = lambda packet: type(packet.message).__name__ == "TimeoutNow"
    ask(cluster, remove("n1"))
    assert cluster.run(2_000, until=lambda: any(node.id != "n1" for node in cluster.leaders()))
    assert done(cluster, "n2", "n3") and cluster["n1"].raft.role is RaftRole.FOLLOWER


def test_setting_the_current_voters_cancels_a_change_unless_it_is_joint():
    wanted = json.dumps(change_to("n1", "n2")).encode()
    two, three = ({f"n{n}": Address(f"c{n}", f"p{n}") for n in range(1, count + 1)} for count in (2, 3))
    assert parse_change(Membership(1, two, {"n3": three["n3"]}, {}, ("n1", "n2", "n3")), wanted).cancels
    assert not parse_change(Membership(1, two, {}, three, ("n1", "n2")), wanted).cancels


def test_a_cluster_of_one_grows_and_a_cluster_of_two_shrinks_to_one():
    cluster = elected_cluster(1, "n2")
    carry_out(cluster, add("n2"), "n1", "n2")
    assert carry_out(cluster, remove("n1"), "n2").id == "n2"


@pytest.mark.slow
@pytest.mark.parametrize("step", range(12))
def test_a_new_leader_resumes_the_change(step):
    """The leader crashes at various points while two of three voters are being replaced."""
    cluster = elected_cluster(3, "n4", "n5", "n6")
    ask(cluster, change_to("n4", "n5", "n3", new=("n4", "n5")))
    cluster.run(30 * step, settle=True)
    victim = cluster.leader()
    cluster.stop(victim)
    assert cluster.run(4_000, until=lambda: any(node.running for node in cluster.leaders()))
    cluster.run(500)
    cluster.start(victim)
    cluster.load(victim)
    until(cluster, "n3", "n4", "n5")


# ---- joint consensus -----------------------------------------------------------------------------------------------


def joint_cluster():
    """Return a cluster in the uncommitted joint configuration from n1, n2, n3 to n3, n4, n5, led by n1."""
    cluster = elected_cluster(3, "n4", "n5")
    for name in ("n4", "n5"):
        ask(cluster, add(name, learner=True))
        cluster.run(500)
    ask(cluster, change_to("n3", "n4", "n5"))
    cluster.drop = lambda packet: type(packet.message) is AppendResponse and bool(members(cluster["n1"]).outgoing)
    cluster.run(100)
    cluster.drop = lambda packet: False
    assert all(members(node).outgoing for node in cluster.nodes.values())
    assert cluster["n1"].raft.config_index > cluster["n1"].raft.commit_index
    return cluster


@pytest.mark.slow
@pytest.mark.parametrize(("reached", "commits"), [(("n2",), False), (("n4", "n5"), False), (("n2", "n4", "n5"), True)])
def test_majorities_of_voters__a_joint_commit_needs_both_majorities(reached, commits):
    cluster = joint_cluster()
    cluster.isolate("n1", *reached)
    index = cluster["n1"].raft.config_index
    cluster.run(250)
    assert (cluster["n1"].raft.commit_index >= index) is commits


@pytest.mark.slow
@pytest.mark.parametrize(("voting", "wins"), [(("n2",), False), (("n4", "n5"), False), (("n2", "n4"), True)])
def test_majorities_of_voters__a_joint_election_needs_both_majorities(voting, wins):
    cluster = joint_cluster()
    cluster.stop(cluster["n1"])
    cluster.isolate("n3", *voting)
    cluster.run(3_000, until=lambda: any(node.running for node in cluster.leaders()))
    assert any(node.running for node in cluster.leaders()) is wins


def test_majorities_of_voters__a_joint_read_needs_both_majorities():
    cluster = joint_cluster()
    cluster.isolate("n1", "n2")
    cluster.read(cluster["n1"], "r")
    cluster.run(60)
    assert not cluster["n1"].answers


def test_pending_reads_complete_when_the_leader_becomes_the_only_voter():
    """No follower remains to acknowledge the round."""
    cluster = elected_cluster(2)
    cluster.drop = lambda packet: type(packet.message) is HeartbeatResponse
    ask(cluster, remove("n2"))
    assert cluster.read(cluster["n1"], "r")
    assert cluster.run(200, until=lambda: done(cluster, "n1"))
    assert [context for _, context in cluster["n1"].answers] == ["r"]


def test_a_leader_with_only_one_of_two_majorities_steps_down():
    cluster = joint_cluster()
    cluster.isolate("n1", "n2")
    cluster.run(2 * SETTINGS.election_timeout_ms[1])
    assert cluster["n1"].raft.role is not RaftRole.LEADER


# ---- one at a time, and not too early ------------------------------------------------------------------------------


def test_own_commit_first__no_change_before_the_leaders_own_first_entry_has_committed():
    cluster = elected_cluster()
    cluster.stop(cluster["n1"])
    cluster.drop = lambda packet: type(packet.message) is AppendResponse
    cluster.elect("n3")
    assert cluster["n3"].raft.commit_index < cluster["n3"].raft.leader.term_start_index
    with pytest.raises(ChangeRejected, match="was just elected"):
        ask(cluster, remove("n1"), name="n3")


def test_one_change_at_a_time__a_concurrent_change_is_rejected():
    cluster = elected_cluster(3, "n4", "n5")
    cluster.isolate("n1")
    ask(cluster, add("n4"))
    with pytest.raises(ChangeRejected, match="in progress"):
        ask(cluster, add("n5"))
    cluster.heal()
    cluster.isolate("n4")
    cluster.run(1_000)
    with pytest.raises(ChangeRejected, match=facts("in progress ... n1, n2, n3, n4")):
        ask(cluster, add("n5"), name=cluster.leader().id)


def test_one_change_at_a_time__truncation_restores_the_previous_members():
    cluster = elected_cluster(3, "n4")
    before = members(cluster["n1"])
    cluster.isolate("n1", "n4")
    ask(cluster, add("n4"))
    cluster.settle()
    assert "n4" in members(cluster["n1"]).members and "n4" in members(cluster["n4"]).members
    cluster.run(2_000, until=lambda: any(node.id != "n1" for node in cluster.leaders()))
    cluster.heal()
    cluster.run(500)
    assert members(cluster["n1"]) == before


def test_of_two_changes_on_either_side_of_a_partition_one_wins():
    cluster = elected_cluster(5, "n6")
    cluster.isolate("n1", "n2", "n6")
    ask(cluster, remove("n5"))
    assert cluster.run(2_000, until=lambda: any(node.id in ("n3", "n4", "n5") for node in cluster.leaders()))
    cluster.run(100)
    other = next(node for node in cluster.leaders() if node.id in ("n3", "n4", "n5"))
    ask(cluster, remove("n2"), name=other.id)
    cluster.run(500)
    cluster.heal()
    until(cluster, "n1", "n3", "n4", "n5")


# ---- invalid requests


@pytest.mark.slow
@pytest.mark.parametrize(
    ("change", "why"),
    [
        (add("n2"), "n2 is already a voting member"),
        (remove("n9"), "n9 is not a member"),
        ({"op": "promote", "id": "n9"}, "add it first"),
        ({"op": "promote", "id": "n2"}, "already a voter"),
        (change_to(), "no voting member would be left"),
        (change_to("n1", "n2", "n3"), "already has this membership"),
        (change_to("n1", "n7"), "the addresses of n7 are unknown"),
        (change_to("n1", new=("n7",)), "not among the new voters"),
        (change_to("n1", "n2", new=("n2",)), "cannot change the addresses"),
        ({**add("n4"), "peer": "tcp://n2:2"}, "tcp://n2:2 is already the peer address of n2"),
        ({**add("n4"), "peer": "tcp://n4:1"}, "tcp://n4:1 is already the client address of n4"),
        ({**remove("n2"), "if_silent": True}, "operation remove has no field 'if_silent'"),
        ({**add("n4"), "learner": "true"}, "not a membership change"),
        ({"op": "add", "id": "n4"}, "not a membership change"),
        ({"op": "add", "id": "", **at("n4")}, "not a membership change"),
        ({**add("n4"), "peer": "tcp://\ud800:1"}, "not a membership change"),
        (remove("\ud800"), "not a membership change"),
        (change_to("n1", "\ud800"), "not a membership change"),
        ({"op": "\ud800"}, "ud800"),
        ({"op": "dance"}, "'dance'"),
        ({"op": "set", "voters": "n1", "nodes": []}, "not a membership change"),
    ],
    ids=str,
)
def test_an_invalid_change_is_rejected_with_a_reason_and_appends_nothing(change, why):
    cluster = elected_cluster()
    before = cluster["n1"].raft.log.last_index
    with pytest.raises(ChangeRejected, match=why):
        ask(cluster, change)
    assert cluster["n1"].raft.log.last_index == before


def test_an_error_message_abbreviates_long_input():
    with pytest.raises(ChangeRejected, match="knows: 'xxx") as refusal:
        parse_change(Membership(1, {"n1": Address("a", "b")}), json.dumps({"op": "x" * 900_000}).encode())
    assert len(str(refusal.value)) < 200


@pytest.mark.parametrize("data", [b"", b"[1]", b"{}", b"\xff", b'{"op": 5}', b"[" * 5000])
def test_a_malformed_request_is_rejected(data):
    with pytest.raises(ChangeRejected, match="not a membership change"):
        parse_change(Membership(1, {"n1": Address("a", "b")}), data)


def test_only_voters_are_handed_leadership():
    cluster = elected_cluster(3, "n4")
    ask(cluster, add("n4", learner=True))
    cluster.run(500)
    assert "not a voting member" in cluster.input(cluster["n1"], lambda raft: raft.transfer_leadership("n4"))
    term = cluster["n1"].raft.current_term
    cluster.deliver(Packet("n1", "n4", TimeoutNow(term), STORES["n1"], STORES["n4"]))
    assert (cluster["n4"].raft.role, cluster["n4"].raft.current_term) == (RaftRole.FOLLOWER, term), "nor takes it"
    cluster.isolate("n1", "n4")
    cluster.input(cluster["n1"], lambda raft: raft.give_up_leadership("test"))
    assert not any(type(p.message).__name__ == "TimeoutNow" and p.receiver == "n4" for p in cluster.sent)
