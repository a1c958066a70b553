"""How consensus handles membership changes and announces them to the other actors."""

import json
from unittest.mock import ANY

import pytest

from tests.unit.actors.consensus_harness import (
    BUSY,
    NOT_LEADER,
    OK,
    REFUSED,
    UNKNOWN,
    ConsensusHarness,
    ask,
    asked,
    members,
    refusal,
    stored,
)
from tests.wording import mentions
from zraft.actors.consensus.join_check import JOIN_CHECK_TIMEOUT_MS
from zraft.messages import (
    AppendEntries,
    AppendResponse,
    Endpoints,
    Entry,
    EntryKind,
    FindNode,
    Heartbeat,
    Identity,
    Leading,
    NodeFound,
    QuotaNotice,
    Removed,
    RequestVote,
    SaveClusterId,
    TransferLeadership,
    VoteResponse,
)
from zraft.protocol.levels import HIGHEST_LEVEL
from zraft.raft import Address, Membership, RaftRole

ADD = {"op": "add", "id": "n4", "client": "client 4", "peer": "peer 4"}
FOUND = NodeFound("peer 4", "n4", 44, 0, True, "client 4", HIGHEST_LEVEL)


def adding(scene):
    ask(scene, ADD)
    scene.tick()
    scene.taken()
    return scene


def test_a_joining_node_is_probed_before_anything_is_logged():
    scene = ConsensusHarness().lead()
    last = scene.raft.log.last_index
    ask(scene, ADD)
    scene.tick()
    assert asked(scene) == [FindNode("peer 4")]
    scene.tick()
    assert asked(scene) == [], "not with every tick"
    for _ in range(5):
        scene.tick()
    assert asked(scene) == [FindNode("peer 4")], "retried, because the link may not have been up"
    assert scene.raft.log.last_index == last
    scene.say("transport", FOUND)
    assert scene.raft.log.last_index == last + 1
    assert (list(scene.raft.membership.learners), scene.raft.membership.stores["n4"]) == (["n4"], 44)
    assert scene.responses() == []
    scene.commit_all()
    assert scene.responses() == [(1, OK, json.dumps({"index": last + 1}).encode())]


@pytest.mark.parametrize(
    ("found", "why"),
    [
        (FOUND._replace(node="n7"), "n4: ... peer 4 ... n7 ... not n4"),
        (FOUND._replace(cluster_id=5), "n4: ... another cluster ... 0000000000000005"),
        (FOUND._replace(waiting=False), "n4: ... not waiting"),
        (FOUND._replace(client="client 9"), "address client 9 ... not client 4"),
    ],
)
def test_an_unsuitable_node_is_rejected_with_a_reason(found, why):
    scene = adding(ConsensusHarness().lead())
    last = scene.raft.log.last_index
    scene.say("transport", found)
    assert mentions(refusal(scene), why)
    scene.tick()
    assert scene.raft.log.last_index == last and asked(scene) == []


def test_an_unreachable_node_is_rejected_after_a_timeout():
    scene = adding(ConsensusHarness().lead())
    scene.peers_say(("n2", Heartbeat(0, 0, 0)))
    for _ in range(JOIN_CHECK_TIMEOUT_MS // 100 + 1):
        scene.peers_say(("n2", AppendResponse(1, True, 1, 0, 0)), ("n3", AppendResponse(1, True, 1, 0, 0)))
        responses = scene.responses()
        if responses:
            break
        scene.tick(100)
    assert responses[0][1] == REFUSED and mentions(responses[0][2].decode(), "no node ... peer 4")


def test_an_unsolicited_probe_response_is_ignored():
    scene = ConsensusHarness().lead()
    scene.say("transport", FOUND)
    assert scene.raft.log.last_index == 1 and scene.taken() == []


def test_an_invalid_change_is_rejected_immediately():
    scene = ConsensusHarness().lead()
    ask(scene, {"op": "remove", "id": "n9"})
    assert "n9 is not a member" in refusal(scene)


def test_a_follower_redirects_changes_and_a_new_leader_is_busy():
    scene = ConsensusHarness(recovered=stored(5))
    scene.peers_say(("n2", Heartbeat(5, 0, 0)))
    scene.taken()
    ask(scene, ADD)
    assert scene.responses() == [(1, NOT_LEADER, b"client 2")]
    scene = ConsensusHarness().lead()
    scene.raft.leader.term_start_index = 99
    ask(scene, ADD)
    assert scene.responses() == [(1, BUSY, b"")]


def depose(scene):
    scene.peers_say(("n2", Heartbeat(9, 0, 0)))
    assert scene.raft.role is RaftRole.FOLLOWER


def test_a_deposed_leader_reports_unknown_only_for_logged_changes():
    scene = adding(ConsensusHarness().lead())
    depose(scene)
    assert scene.responses() == [(1, NOT_LEADER, b"client 2")]
    scene = adding(ConsensusHarness().lead())
    scene.say("transport", FOUND)
    depose(scene)
    assert scene.responses() == [(1, UNKNOWN, b"")]


def test_a_frontend_restart_drops_admissions_and_resends_the_endpoints():
    scene = adding(ConsensusHarness().lead())
    scene.restarted("frontend")
    cluster_id = scene.raft.membership.cluster_id
    endpoints = Endpoints(("client 1", "client 2", "client 3"), cluster_id)
    assert scene.taken() == [("frontend", endpoints), ("frontend", Leading(ANY))]
    scene.say("transport", FOUND)
    scene.tick()
    assert scene.raft.log.last_index == 1 and scene.responses() == []


def test_a_restarted_frontend_gets_no_response_to_an_earlier_change():
    scene = ConsensusHarness().lead()
    ask(scene, {"op": "remove", "id": "n3"})
    scene.tick()
    assert len(scene.raft.membership.target) == 2, "it has begun"
    scene.restarted("frontend")
    scene.commit_all()
    assert scene.responses() == []


def test_changes_are_rejected_during_a_leadership_transfer():
    scene = ConsensusHarness().lead()
    scene.say("frontend", TransferLeadership(7, "n2"))
    ask(scene, {"op": "remove", "id": "n3"})
    assert scene.responses() == [(1, BUSY, b"")]


def test_a_joining_node_learns_the_cluster_id_from_its_first_entry():
    """A joining node bootstraps no cluster of its own, so it need not wait for that entry to commit."""
    scene = ConsensusHarness(size=0)
    assert ("transport", Identity(0, 77, True, {})) in scene.taken()
    learning = Membership(9, {"n2": members(2)["n2"]}, {"n1": members(1)["n1"]}, stores={"n1": 77, "n2": 22})
    scene.peers_say(("n2", AppendEntries(5, 0, 0, 0, (Entry(5, 0, EntryKind.CONFIG, learning.encode()),))))
    taken = scene.taken()
    assert ("log_writer", SaveClusterId(9)) in taken
    assert ("transport", Identity(9, 77, False, {"n2": ("peer 2", 22)})) in taken
    assert ("frontend", Endpoints(("client 2", "client 1"), 9)) in taken


def test_a_bootstrap_member_saves_and_announces_the_cluster_id_after_commit():
    scene = ConsensusHarness()
    config = Entry(5, 0, EntryKind.CONFIG, Membership(9, members(3)).encode())
    scene.peers_say(("n2", RequestVote(5, 0, 0, False, False)))
    scene.sync()
    scene.peers_say(("n2", AppendEntries(5, 0, 0, 0, (config,))))
    announcements = [("log_writer", SaveClusterId(9)), ("frontend", Endpoints(("client 1", "client 2", "client 3"), 9))]
    assert not [item for item in scene.taken() if item in announcements]
    scene.peers_say(("n2", Heartbeat(5, 1, 0)))
    assert [item for item in scene.taken() if item in announcements] == announcements


def test_transport_and_frontend_follow_the_members():
    scene = adding(ConsensusHarness().lead())
    cluster_id = scene.raft.membership.cluster_id
    scene.say("transport", FOUND)
    stores = scene.raft.membership.stores
    peers = {f"n{n}": (f"peer {n}", stores[f"n{n}"]) for n in (2, 3, 4)}
    taken = scene.taken()
    assert ("transport", Identity(cluster_id, 77, False, peers)) in taken
    assert ("frontend", Endpoints(("client 1", "client 2", "client 3", "client 4"), cluster_id)) in taken


def test_configured_addresses_override_those_in_the_log(caplog):
    """This supports proxies and NAT."""
    scene = ConsensusHarness(recovered=stored(5))
    scene.actor.phase.addresses.overrides = {"n2": Address("proxy c", "proxy p")}
    scene.taken()
    for name in ("transport", "frontend", "frontend"):
        scene.restarted(name)
    (warning,) = caplog.messages
    assert mentions(warning, "configuration ... n2 ... proxy c and proxy p ... overrides client 2 and peer 2")
    taken = scene.taken()
    assert ("transport", Identity(9, 77, False, {"n2": ("proxy p", 0), "n3": ("peer 3", 0)})) in taken
    assert ("frontend", Endpoints(("client 1", "proxy c", "client 3"), 9)) in taken
    scene.peers_say(("n2", Heartbeat(5, 0, 0)))
    ask(scene, ADD)
    assert scene.responses() == [(1, NOT_LEADER, b"proxy c")]


@pytest.mark.parametrize(
    ("override", "words"),
    [
        (Address("typo", "peer 2"), "n2 at typo, which overrides client 2 from"),
        (Address("client 2", "typo"), "n2 at typo, which overrides peer 2 from"),
    ],
)
def test_the_warning_about_an_override_names_the_address_that_differs(caplog, override, words):
    scene = ConsensusHarness(recovered=stored(5))
    scene.actor.phase.addresses.overrides = {"n2": override}
    scene.restarted("frontend")
    (warning,) = caplog.messages
    assert words in warning


def test_responses_go_to_the_requesting_store_and_requests_to_the_configured_store():
    scene = ConsensusHarness(recovered=stored(5))
    scene.raft.unknown_stores["n2"] = 99
    answer, request = VoteResponse(5, False, False), RequestVote(5, 1, 1, True, False)
    packed = scene.actor.phase.packed([("n2", answer), ("n2", Removed(4, 3)), ("n2", request), ("n3", answer)])
    assert [(peer, store_id) for peer, store_id, _ in packed] == [("n2", 99), ("n2", 99), ("n2", 0), ("n3", 0)]


def test_a_departing_leader_stays_connected_until_its_removal_commits():
    """The leader needs this node's acknowledgment to commit its own removal."""
    scene = ConsensusHarness(recovered=stored(5))
    others = {name: at for name, at in members(3).items() if name != "n2"}
    entry = Entry(5, 0, EntryKind.CONFIG, scene.raft.membership._replace(voters=others).encode())
    scene.peers_say(("n2", AppendEntries(5, 5, 3, 0, (entry,))))
    scene.sync()
    assert "n2" not in scene.raft.membership.members and set(scene.actor.phase.announcer.identity.peers) == {"n2", "n3"}
    scene.peers_say(("n2", AppendEntries(5, 6, 5, 6, ())))
    assert set(scene.actor.phase.announcer.identity.peers) == {"n3"}


def test_a_change_during_a_quota_update_is_retried_instead_of_refused():
    scene = ConsensusHarness().lead()
    scene.tick()
    scene.commit_all()
    adding(scene).peers_say(("n2", QuotaNotice(5000)))
    scene.tick()
    assert scene.raft.membership.quota_bytes == 5000
    scene.say("transport", FOUND)
    assert [response[:2] for response in scene.responses()] == [(1, BUSY)]
    scene.commit_all()

    adding(scene).say("transport", FOUND)
    scene.peers_say(("n2", QuotaNotice(4000)))
    scene.tick()
    assert scene.raft.membership.quota_bytes == 5000, "an update in turn waits for the change"
    scene.commit_all()
    assert [response[:2] for response in scene.responses()] == [(1, OK)]
    scene.tick()
    assert scene.raft.membership.quota_bytes == 4000 and "n4" in scene.raft.membership.target


def test_a_change_is_retried_while_a_voter_syncs_the_first_entry_of_a_new_leader():
    scene = ConsensusHarness().lead()
    ask(scene, {"op": "remove", "id": "n2"})
    assert scene.responses() == [(1, BUSY, b"")]
    assert not scene.raft.membership.is_changing
    scene.peers_say(("n3", AppendResponse(1, True, scene.raft.log.last_index, 0, 0)))
    ask(scene, {"op": "remove", "id": "n2"})
    assert scene.raft.membership.is_changing


def test_a_change_is_refused_if_it_needs_a_voter_that_has_been_silent_for_an_election_timeout():
    scene = ConsensusHarness().lead()
    deadline_ms = scene.raft.now_ms + scene.raft.settings.election_timeout_ms[1]
    while scene.raft.now_ms <= deadline_ms:
        scene.tick()
        scene.commit_all()
    ask(scene, {"op": "remove", "id": "n2"})
    assert mentions(refusal(scene), "no quorum ... no response from n3")


def test_a_learner_is_not_forgotten_like_a_removed_member():
    scene = ConsensusHarness().lead()
    ask(scene, {**ADD, "learner": True})
    scene.tick()
    scene.say("transport", FOUND)
    scene.peers_say(("n4", QuotaNotice(1 << 30)))
    scene.commit_all()
    scene.tick()
    assert "n4" in scene.actor.phase.quotas.announced
