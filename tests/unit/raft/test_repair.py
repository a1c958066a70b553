"""The leader's side of a repair (replace-after-commit)."""

import json

import pytest

from tests.unit.raft.membership_scenes import elected_cluster
from zraft.messages import RepairApproved, RepairRequest
from zraft.raft.change import ChangeRejected, parse_change

NEW = 999


@pytest.fixture
def cluster():
    cluster = elected_cluster(3)
    leader = cluster["n1"].raft
    leader.configs[-1] = leader.config_index, leader.membership._replace(stores={"n1": 1, "n2": 2, "n3": 3})
    return cluster


def request(raft, store_id=3, is_automatic=True):
    """Return whether the leader approves a request of n3."""
    raft.on_repair_request("n3", RepairRequest(store_id, is_automatic), NEW)
    return ("n3", RepairApproved(NEW)) in raft.take_output().messages


def test_the_node_becomes_a_learner_and_is_approved_once_that_is_committed(cluster):
    raft = cluster["n1"].raft
    assert raft.leader.progress["n3"].match_index
    assert not request(raft) and not request(raft)
    members = raft.membership
    assert (list(members.voters), list(members.learners), members.target) == (["n1", "n2"], ["n3"], ("n1", "n2", "n3"))
    assert (members.stores["n3"], raft.leader.progress["n3"].match_index) == (NEW, 0)
    raft.commit_index = raft.config_index
    assert request(raft)
    raft.leader.progress["n3"].match_index = 1
    assert not request(raft), "the new store exists, so this is a copy of the damaged one"


def test_a_voter_is_never_told_to_create_its_store(cluster):
    raft = cluster["n1"].raft
    raft.membership.stores["n3"], raft.leader.progress["n3"].match_index = NEW, 0
    assert not request(raft)


@pytest.mark.parametrize("fields", [{"store_id": 2}, {"store_id": 0}, {"is_automatic": False}])
def test_a_request_for_another_store_or_for_an_operator_changes_nothing(cluster, fields):
    raft = cluster["n1"].raft
    before = raft.membership
    assert not request(raft, **fields) and raft.membership == before


def test_nothing_changes_unless_the_other_voters_respond(cluster):
    raft = cluster["n1"].raft
    raft.leader.progress["n2"].last_contact_ms -= 10_000
    assert not request(raft) and "n3" in raft.membership.voters


@pytest.mark.parametrize(
    ("voters", "fields", "reason"),
    [(2, {"id": "n2"}, "quorum"), (3, {"id": "n9"}, "not a member"), (3, {"id": "n2", "peer": "tcp://a:1"}, "")],
)
def test_an_impossible_replacement_is_refused(voters, fields, reason):
    with pytest.raises(ChangeRejected, match=reason or None):
        parse_change(elected_cluster(voters)["n1"].raft.membership, json.dumps({"op": "replace", **fields}).encode())


def test_the_leader_is_not_replaced(cluster):
    raft = cluster["n1"].raft
    with pytest.raises(ChangeRejected, match="leader"):
        raft.change_members(parse_change(raft.membership, b'{"op": "replace", "id": "n1"}'), {"n1": NEW})
