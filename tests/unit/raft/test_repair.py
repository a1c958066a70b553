"""The leader's side of a repair (replace-after-commit)."""

import json

import pytest

from tests.unit.raft.membership_scenes import elected_cluster
from zraft.messages import RepairApproved, RepairRequest
from zraft.raft import Address, Membership
from zraft.raft.change import ChangeRejected, first_step, next_step, parse_change, replacement
from zraft.raft.reconfiguration import caught_up_learners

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


@pytest.mark.parametrize(
    ("returning", "round_ms", "silence_ms", "expected"),
    [(("n3",), 1_500, 150, {"n3"}), (("n3",), 1_501, 0, set()), (("n3",), 0, 151, set()), ((), 151, 0, set())],
    ids=["slow", "stalled", "silent", "slow and new"],
)
def test_only_a_repaired_voter_may_catch_up_slowly(cluster, returning, round_ms, silence_ms, expected):
    raft = cluster["n1"].raft
    request(raft)
    raft.configs[-1] = raft.config_index, raft.membership._replace(returning=returning)
    progress = raft.leader.progress["n3"]
    progress.last_round_ms = round_ms
    progress.round_began_ms = raft.now_ms - round_ms
    progress.last_contact_ms = raft.now_ms - silence_ms
    assert caught_up_learners(raft.leader) == expected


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


# --- a repair while another change is waiting

NODES = {f"n{number}": Address(f"client {number}", f"peer {number}") for number in range(1, 5)}
THREE = Membership(9, {name: NODES[name] for name in ("n1", "n2", "n3")}, stores={"n3": 3})


def changed(members, **request):
    return first_step(members, parse_change(members, json.dumps(request).encode()), {})


def repairing(target):
    """Return the configuration in which n3 is being repaired while a change to `target` waits for n4."""
    pending = changed(THREE, op="set", voters=target, nodes={"n4": NODES["n4"]._asdict()})
    return Membership.decode(first_step(pending, replacement(pending, "n3"), {"n3": NEW}).encode())


def settled(members, caught_up):
    while (step := next_step(members, caught_up)) is not None:
        members = step
    return members


@pytest.mark.parametrize("target", [["n1", "n2", "n3", "n4"], ["n1", "n3", "n4"], ["n1", "n2", "n4"]], ids=str)
def test_a_repaired_voter_regains_its_vote_and_the_change_still_completes(target):
    members = repairing(target)
    assert next_step(members, set()) is None
    members = settled(members, {"n3"})
    assert (set(members.voters), members.target, members.returning) == (set(THREE.voters), tuple(target), ())
    members = settled(members, {"n4"})
    assert (set(members.members), members.is_changing) == (set(target), False)


@pytest.mark.parametrize("target", [["n1", "n2", "n3", "n4"], ["n1", "n2", "n4"]], ids=str)
@pytest.mark.parametrize(
    "cancel",
    [
        {"op": "remove", "id": "n4"},
        *({"op": "set", "voters": ids, "nodes": {}} for ids in (["n1", "n2"], [*THREE.voters])),
    ],
    ids=["remove", "set the current voters", "set the former voters"],
)
def test_canceling_the_change_does_not_demote_the_repaired_voter(target, cancel):
    members = settled(changed(repairing(target), **cancel), {"n3"})
    assert (set(members.voters), members.is_changing, members.returning) == (set(THREE.voters), False, ())


def test_a_change_that_drops_the_repaired_voter_removes_it_even_before_it_has_caught_up():
    members = settled(repairing(["n1", "n2", "n4"]), {"n4"})
    assert set(members.members) == set(members.stores) | {"n1", "n2", "n4"} == {"n1", "n2", "n4"}


def test_a_repair_is_canceled_only_by_removing_the_node():
    members = first_step(THREE, replacement(THREE, "n3"), {"n3": NEW})
    with pytest.raises(ChangeRejected, match="only the repair of n3"):
        changed(members, op="set", voters=["n1", "n2"], nodes={})
    members = changed(members, op="remove", id="n3")
    assert (set(members.members), members.is_changing, members.returning) == ({"n1", "n2"}, False, ())
