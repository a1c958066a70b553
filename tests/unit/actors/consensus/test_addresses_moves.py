"""A member moves to new addresses while the other nodes' configuration files still list the old ones."""

import pytest

from tests.unit.actors.consensus_harness import OK, ConsensusHarness, ask, asked, members, refusal, stored
from tests.wording import mentions
from zraft.actors.consensus.addresses import NOTICE_INTERVAL_MS, AddressBook
from zraft.actors.consensus.join_check import OLD_ADDRESS_MS
from zraft.messages import (
    AppendEntries,
    Endpoints,
    Entry,
    EntryKind,
    FindNode,
    HeartbeatResponse,
    Identity,
    MoveNotice,
    NodeFound,
)
from zraft.protocol.levels import HIGHEST_LEVEL
from zraft.raft import Address, Membership
from zraft.raft.change import first_step, parse_change
from zraft.raft.membership import MAX_FORMER_ADDRESSES

OLD, NEW = members(3)["n3"], Address("new client", "new peer")
MOVE = {"op": "move", "id": "n3", **NEW._asdict()}
FOUND = NodeFound(NEW.peer, "n3", 33, 9, False, NEW.client, HIGHEST_LEVEL)
THREE = Membership(9, members(3), level=HIGHEST_LEVEL)


def leader():
    scene = ConsensusHarness()
    scene.stores = {"n2": 22, "n3": 33}
    return scene.lead()


def wait(scene, milliseconds):
    for _ in range(milliseconds // 25 + 1):
        scene.peers_say(("n2", HeartbeatResponse(1, 0)))
        scene.tick(25)


def at(membership, **addresses):
    return membership._replace(voters={**membership.voters, **addresses}).succeeding(membership)


def announced(scene, node):
    """Return the peer address of `node` and all client addresses, as last announced."""
    taken = {type(message): message for _, message in scene.taken()}
    return taken[Identity].peers[node][0], taken[Endpoints].clients


def test_a_move_is_logged_once_the_member_responds_at_the_new_address_only():
    scene = leader()
    ask(scene, MOVE)
    scene.tick()
    assert asked(scene) == [FindNode(NEW.peer), FindNode(OLD.peer)]
    scene.say("transport", FOUND)
    assert scene.raft.membership.voters["n3"] == OLD
    wait(scene, OLD_ADDRESS_MS)
    scene.say("transport", FOUND._replace(address=OLD.peer), FOUND)  # one process may listen on both
    scene.commit_all()
    assert (scene.raft.membership.voters["n3"], scene.raft.membership.stores["n3"]) == (NEW, 33)
    assert [(token, status) for token, status, _ in scene.context.sent[-1][1].responses] == [(1, OK)]
    scene.restarted("transport")
    scene.restarted("frontend")
    assert announced(scene, "n3") == (NEW.peer, ("client 1", "client 2", NEW.client))


@pytest.mark.parametrize(
    ("changes", "words"),
    [
        ({"node": "n2"}, "new peer is n2, not n3"),
        ({"store_id": 34}, "n3 ... not have the data"),
        ({"client": OLD.client}, "advertises ... client 3, not new client"),
        ({"address": OLD.peer, "client": OLD.client}, "still running at peer 3"),
    ],
)
def test_a_move_to_the_wrong_node_is_refused(changes, words):
    scene = leader()
    ask(scene, MOVE)
    scene.say("transport", FOUND._replace(**changes))
    assert mentions(refusal(scene), words)
    assert scene.raft.membership.voters["n3"] == OLD


@pytest.mark.parametrize(
    ("changes", "words"),
    [
        ({"id": "n9"}, "n9 is not a member"),
        (OLD._asdict(), "n3 already has"),
        ({"peer": "peer 2"}, "peer 2 is already ... n2"),
    ],
)
def test_an_invalid_move_is_refused_without_a_probe(changes, words):
    scene = leader()
    ask(scene, MOVE | changes)
    assert mentions(refusal(scene), words)


def test_a_move_leaves_a_change_in_progress_as_it_is():
    joint = THREE._replace(voters=members(4), outgoing=members(3), target=("n1", "n2", "n3", "n4"))
    change = parse_change(joint, b'{"op": "move", "id": "n3", "client": "new client", "peer": "new peer"}')
    expected = joint._replace(voters=members(4) | {"n3": NEW}, outgoing=members(3) | {"n3": NEW})
    assert first_step(joint, change, {}) == expected


def test_only_overrides_that_name_a_former_address_are_ignored():
    moved = Membership.decode(at(THREE, n3=NEW).encode())
    assert AddressBook({"n3": OLD}).of(moved, "n3") == NEW
    assert AddressBook({"n3": Address(OLD.client, "proxy")}).of(moved, "n3") == (NEW.client, "proxy")
    back = at(moved, n3=OLD)
    assert [AddressBook({"n3": listed}).of(back, "n3") for listed in (OLD, NEW)] == [OLD, OLD]


def test_the_address_of_a_removed_member_does_not_apply_to_its_namesake():
    removed = THREE._replace(voters=members(2)).succeeding(THREE)
    assert AddressBook({"n3": OLD}).of(at(removed, n3=NEW), "n3") == NEW


def test_neither_many_removals_nor_many_moves_displace_a_first_address():
    membership = THREE
    for number in range(MAX_FORMER_ADDRESSES):
        added = at(membership, **{f"x{number}": Address(f"c{number}", f"p{number}")})
        membership = added._replace(voters=membership.voters).succeeding(added)
        membership = at(membership, n3=Address(f"client 3.{number}", f"peer 3.{number}"))
    assert len(membership.former) == MAX_FORMER_ADDRESSES
    assert {*OLD, f"peer 3.{number - 1}"} <= membership.former_addresses("n3")


def append_config(scene, membership):
    entry = Entry(4, 0, EntryKind.CONFIG, membership.encode())
    last = scene.raft.log.last_index
    scene.peers_say(("n2", AppendEntries(4, last, scene.raft.log.term(last), last + 1, (entry,))))


def test_a_member_that_missed_a_move_follows_the_notice_until_its_log_changes():
    scene = ConsensusHarness(recovered=stored(5))
    append_config(scene, THREE._replace(stores={"n3": 33}))
    notice = MoveNotice(*NEW, "\n".join(OLD))
    scene.taken()
    scene.stores["n3"] = 34
    scene.peers_say(("n3", notice))
    assert scene.taken() == [], "another data directory is not this member"
    scene.stores["n3"] = 33
    scene.peers_say(("n3", notice))
    assert announced(scene, "n3") == (NEW.peer, ("client 1", "client 2", NEW.client))
    append_config(scene, at(at(THREE, n3=NEW), n3=OLD))
    assert announced(scene, "n3") == (OLD.peer, ("client 1", "client 2", OLD.client))


def test_a_member_that_has_moved_notifies_the_others_while_it_has_no_leader():
    scene = ConsensusHarness(recovered=stored(5))
    scene.actor.phase.addresses.overrides = {"n1": NEW}
    scene.tick()
    append_config(scene, at(THREE, n1=NEW))
    scene.tick()
    assert not any(type(message) is MoveNotice for _, message in scene.to_peers())
    for _ in range(3 * NOTICE_INTERVAL_MS // 25):
        scene.tick(25)
    notices = {each for each in scene.to_peers() if type(each[1]) is MoveNotice}
    assert notices == {(peer, MoveNotice(*NEW, "client 1\npeer 1")) for peer in ("n2", "n3")}
