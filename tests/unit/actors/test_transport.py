"""transport: one message inwards and one frame to each peer a batch; what is not for us is dropped and counted."""

import logging
import re

import msgpack
import pytest

from tests.unit.fake_bus import FakeContext, FakePort, run_batch
from zraft.actors.transport import MAX_TEMPORARY_LINKS, Transport
from zraft.levels import HIGHEST_LEVEL
from zraft.messages import (
    AppendEntries,
    AppendReply,
    FindNode,
    Heartbeat,
    Identity,
    Inbound,
    InstallSnapshot,
    NodeFound,
    Outbound,
    RequestVote,
    TimeoutNow,
)
from zraft.raft import Address
from zraft.raft.change import MAX_MEMBERS
from zraft.wire.peers import EntriesCache, PeerFrame, pack_peer, pack_peer_frame, unpack_peer_frame

CLUSTER, STORE = 0xABC, 11
ADDRESSES = {"n2": "tcp://two", "n3": "tcp://three"}
PEERS = {"n2": ("tcp://two", 22), "n3": ("tcp://three", 0)}
OWN = Address("tcp://one-client", "tcp://one")


class Scene:
    def __init__(self, cluster_id=CLUSTER):
        self.port = FakePort()
        self.context = FakeContext("transport", ports={"peers": self.port})
        self.actor = Transport(self.context, "n1", OWN)
        self.actor.levels = {"n2": 1, "n3": 1, "n7": 1}  # they were heard before
        self.actor.on_start()
        if cluster_id >= 0:
            self.say(Identity(cluster_id, STORE, False, PEERS))

    def say(self, *messages):
        run_batch(self.actor, *(("consensus", message) for message in messages))
        return self.context.taken()

    def frames(self, *frames):
        self.actor.receive_frames("peers", list(frames))
        self.actor.end_batch()
        return self.context.taken()


def frame(*bodies, cluster=CLUSTER, sender="n2", receiver="n1", meant=0):
    return pack_peer_frame(PeerFrame(cluster, sender, 22, f"tcp://{sender}", receiver, meant, bodies))


def inbound(*bodies, sender="n2", meant=0):
    return (sender, 22, meant, bodies)


@pytest.fixture
def scene():
    return Scene()


def test_a_batch_from_outside_is_one_message():
    sent = Scene().frames(frame(b"a", b"b"), frame(b"c", sender="n3"), frame(b"d"))
    assert sent == [("consensus", Inbound((inbound(b"a", b"b"), inbound(b"c", sender="n3"), inbound(b"d"))))]


def test_the_feature_level_of_others_is_told_when_it_is_news(scene):

    def hear(level):
        [(_, message)] = scene.frames(pack_peer_frame(unpack_peer_frame(frame(b"a"))._replace(level=level)))
        assert message.frames == (inbound(b"a"),)
        return message.levels

    assert [hear(level) for level in (1, 2, 2, 1, 2)] == [(), (("n2", 2),), (), (("n2", 1),), (("n2", 2),)]
    scene.say(scene.actor.identity)  # maybe from a consensus that has just begun
    assert hear(2) == (("n2", 2),)
    scene.say(scene.actor.identity)
    assert hear(1)[-1] == ("n2", 1), "it went back to an older version while the members changed"


def test_a_new_transport_tells_the_feature_level_of_each_node_that_it_hears(scene):
    """Consensus may know a higher one, of the version that the node ran before (level-before-command)."""
    scene.actor.levels.clear()
    told = [message.levels for _, message in scene.frames(frame(b"a")) + scene.frames(frame(b"b"))]
    assert told == [(("n2", 1),), ()]


def test_a_batch_to_outside_is_one_frame_to_each_peer_in_order(scene):
    scene.say(Outbound((("n2", 0, b"a"), ("n3", 0, b"b"))), Outbound((("n2", 0, b"c"),)))
    frames = {to: unpack_peer_frame(data) for to, data in scene.port.sent}
    assert len(scene.port.sent) == 2
    assert frames["n2"] == PeerFrame(CLUSTER, "n1", STORE, "tcp://one", "n2", 22, (b"a", b"c"), HIGHEST_LEVEL)
    assert frames["n3"] == PeerFrame(CLUSTER, "n1", STORE, "tcp://one", "n3", 0, (b"b",), HIGHEST_LEVEL)
    assert scene.say() == []
    assert len(scene.port.sent) == 2


def test_what_may_be_large_goes_over_a_connection_of_its_own(scene):
    entries, piece = AppendEntries(1, 0, 0, 0, ()), InstallSnapshot(1, 9, 1, 0, 5, b"piece")
    others = RequestVote(1, 0, 0, False, False), Heartbeat(1, 0, 1), AppendReply(1, True, 1, 0, 0), TimeoutNow(1)
    for message in (entries, piece, *others):
        scene.say(Outbound((("n2", 0, pack_peer(message, EntriesCache())),)))
    assert scene.port.bulky == [True, True, *[False] * len(others)]


def test_a_reply_may_be_meant_for_another_data_directory_than_the_members(scene):
    scene.say(Outbound((("n2", 0, b"a"), ("n2", 99, b"b"), ("n2", 0, b"c"))))
    frames = [unpack_peer_frame(data) for _, data in scene.port.sent]
    assert [(each.receiver_store_id, each.bodies) for each in frames] == [(22, (b"a", b"c")), (99, (b"b",))]


def test_large_bodies_go_in_frames_of_their_own_so_that_none_is_too_large(scene):
    big = bytes(700_000)
    scene.say(Outbound((("n2", 0, big), ("n2", 0, b"small"), ("n2", 0, big))))
    assert [unpack_peer_frame(data).bodies for _, data in scene.port.sent] == [(big,), (b"small",), (big,)]


def test_what_a_link_does_not_take_is_lost_and_counted(scene):
    scene.port.accepts = False
    scene.say(Outbound((("n2", 0, b"a"),)))
    scene.port.accepts = True
    scene.say(Outbound((("n2", 0, b"b"),)))
    assert [unpack_peer_frame(data).bodies for _, data in scene.port.sent] == [(b"b",)]
    status = scene.actor.status()
    assert (status["peer_frames_out"], status["peer_dropped_out"]) == (1, 1)


DROPPED = {
    "garbage": (b"\xc1garbage", "unknown sender"),
    "another version": (msgpack.packb([9, CLUSTER, "n2", 22, "", "n1", 0, [b"a"]]), "version 9"),
    "another receiver": (frame(b"a", receiver="n4"), "takes this node .n1. for n4"),
    "no member": (frame(b"a", sender="n7", cluster=0), "no member"),
    "another cluster": (
        frame(b"a", cluster=0xDEF),
        "belongs to cluster 0000000000000def, this node to 0000000000000abc",
    ),
    "oneself": (frame(b"a", sender="n1"), "goes by the name of this node"),
}


@pytest.mark.parametrize(("data", "why"), DROPPED.values(), ids=DROPPED)
def test_what_is_not_for_us_is_dropped_counted_and_told_once(scene, data, why, caplog):
    with caplog.at_level(logging.WARNING):
        assert scene.frames(data, frame(b"good"), data) == [("consensus", Inbound((inbound(b"good"),)))]
    status = scene.actor.status()
    assert (status["peer_frames_in"], status["peer_dropped_in"]) == (1, 2)
    assert len(caplog.records) == 1
    assert caplog.records[0].getMessage().startswith("a frame from ")
    assert re.search(why, caplog.text)


def test_many_different_bad_frames_do_not_fill_the_log(scene, caplog):
    scene.frames(*(frame(b"a", sender=f"x{number}", cluster=0) for number in range(300)))
    assert len(caplog.records) == 100
    assert scene.actor.status()["peer_dropped_in"] == 300


def test_before_the_cluster_has_an_id_any_is_taken():
    """A follower learns it with its first entries."""
    assert Scene(cluster_id=0).frames(frame(b"a", cluster=5)) == [("consensus", Inbound((inbound(b"a"),)))]
    assert Scene().frames(frame(b"a", cluster=0)) == [("consensus", Inbound((inbound(b"a"),)))]


def test_a_new_incarnation_takes_nothing_before_it_knows_who_it_is():
    scene = Scene(cluster_id=-1)
    assert scene.frames(frame(b"a")) == []
    scene.say(Identity(CLUSTER, STORE, False, PEERS))
    assert scene.frames(frame(b"b")) == [("consensus", Inbound((inbound(b"b"),)))]


def test_nor_does_it_say_anything_before():
    """Replies that waited for the disk may come first. Without the data directory that they come from they would count
    for any, also, if they are late, for one that is there no more (new-disk-is-a-new-node)."""
    scene = Scene(cluster_id=-1)
    scene.say(Outbound((("n2", 0, b"a"),)))
    assert scene.port.sent == [] and scene.actor.status()["peer_dropped_out"] == 1
    scene.say(Identity(CLUSTER, STORE, False, PEERS), Outbound((("n2", 0, b"b"),)))
    assert [unpack_peer_frame(data).store_id for _, data in scene.port.sent] == [STORE]


def test_surplus_parts_count_as_dropped(scene):
    scene.port.surplus_parts = 4
    assert scene.actor.status()["peer_dropped_in"] == 4


# ---- who is no peer ------------------------------------------------------------------------------------------------


def test_one_of_this_cluster_is_heard_and_answered_though_this_node_does_not_know_him_yet(scene):
    """He may have been added by an entry that is not here."""
    assert scene.frames(frame(b"a", sender="n7")) == [("consensus", Inbound((inbound(b"a", sender="n7"),)))]
    scene.say(Outbound((("n7", 0, b"b"),)))
    assert scene.port.peers == {**ADDRESSES, "n7": "tcp://n7"}
    assert unpack_peer_frame(scene.port.sent[-1][1]).receiver == "n7"
    scene.say(Identity(CLUSTER, STORE, False, {**PEERS, "n7": ("tcp://elsewhere", 5)}))
    assert scene.port.peers == {**ADDRESSES, "n7": "tcp://elsewhere"}, "as the members say, from then on"


def test_so_is_one_who_knows_this_data_directory_before_this_node_knows_its_cluster():
    """A founder that was away since the first election: all who lead may have been added meanwhile."""
    scene = Scene(cluster_id=0)
    assert scene.frames(frame(b"a", sender="n7", meant=STORE)) == [
        ("consensus", Inbound((inbound(b"a", sender="n7", meant=STORE),)))
    ]
    scene.say(Outbound((("n7", 22, b"b"),)))
    assert sent_to(scene) == [("n7", 22, (b"b",))]
    assert scene.frames(frame(b"a", sender="n8"), frame(b"a", sender="n8", meant=STORE + 1)) == []


def test_who_becomes_a_member_has_one_link_and_when_he_leaves_none(scene):
    scene.say(FindNode("tcp://four"))
    scene.frames(frame(b"a", sender="n7"))
    joined = {**PEERS, "n4": ("tcp://four", 44), "n7": ("tcp://elsewhere", 5)}
    scene.say(Identity(CLUSTER, STORE, False, joined))
    assert scene.port.peers == {**ADDRESSES, "n4": "tcp://four", "n7": "tcp://elsewhere"}
    scene.say(Identity(CLUSTER, STORE, False, PEERS))
    assert scene.port.peers == ADDRESSES


def test_strangers_get_only_so_many_links(scene):
    scene.frames(*(frame(b"a", sender=f"n{number}") for number in range(10, 110)))
    assert len(scene.port.peers) == len(PEERS) + MAX_TEMPORARY_LINKS
    assert "n109" in scene.port.peers and "n10" not in scene.port.peers


def test_as_many_as_may_be_members_can_be_asked_at_once_who_they_are(scene):
    """The first question to each goes before the link is there: it has to be there for the second."""
    addresses = [f"tcp://n{number}" for number in range(MAX_MEMBERS)]
    scene.say(*map(FindNode, addresses))
    assert set(addresses) < set(scene.port.peers)


def sent_to(scene):
    """(link, store that it is meant for, bodies) of what was sent since this was asked last."""
    frames = [(link, unpack_peer_frame(data)) for link, data in scene.port.sent]
    scene.port.sent.clear()
    return [(link, sent.receiver_store_id, sent.bodies) for link, sent in frames]


def test_what_is_meant_for_another_data_directory_goes_where_that_was_heard(scene):
    """n2 was added again, with another directory and elsewhere, by an entry that is not here yet."""
    again = pack_peer_frame(PeerFrame(CLUSTER, "n2", 99, "tcp://moved", "n1", STORE, (b"a",)))
    assert scene.frames(again) == [("consensus", Inbound((("n2", 99, STORE, (b"a",)),)))]
    scene.say(Outbound((("n2", 99, b"answer"), ("n2", 0, b"question"), ("n3", 0, b"question"))))
    asked = [("n2", 22, (b"question",)), ("n3", 0, (b"question",))]
    answered = [("n2", 99, (b"answer",)), ("tcp://moved", 99, (b"answer",))]
    assert sent_to(scene) == [*answered, *asked], "there too where it is known: the config may say how to reach it"
    assert scene.port.peers == {**ADDRESSES, "tcp://moved": "tcp://moved"}
    scene.say(Identity(CLUSTER, STORE, False, {**PEERS, "n2": ("tcp://moved", 99)}), Outbound((("n2", 0, b"b"),)))
    assert sent_to(scene) == [("n2", 99, (b"b",))], "known as it is"


def test_so_does_it_where_no_data_directory_was_known(scene):
    """As by a founder that has no log yet: n3 was added again, elsewhere."""
    scene.frames(pack_peer_frame(PeerFrame(CLUSTER, "n3", 99, "tcp://moved", "n1", STORE, (b"a",))))
    scene.say(Outbound((("n3", 99, b"answer"),)))
    assert sent_to(scene) == [("n3", 99, (b"answer",)), ("tcp://moved", 99, (b"answer",))]


@pytest.mark.parametrize("lost", ["it does not say where it is", "it is back where it was", "others pushed it out"])
def test_or_to_the_known_address_where_there_is_no_link_to_another(scene, lost):
    moved = "" if lost == "it does not say where it is" else "tcp://moved"
    scene.frames(pack_peer_frame(PeerFrame(CLUSTER, "n2", 99, moved, "n1", STORE, (b"a",))))
    if lost == "it is back where it was":
        scene.frames(pack_peer_frame(PeerFrame(CLUSTER, "n2", 98, "tcp://two", "n1", STORE, (b"a",))))
    elif lost == "others pushed it out":
        scene.say(*(FindNode(f"tcp://n{number}") for number in range(MAX_TEMPORARY_LINKS)))
        scene.port.sent.clear()
    scene.say(Outbound((("n2", 99, b"answer"),)))
    assert sent_to(scene) == [("n2", 99, (b"answer",))]


def test_at_its_old_address_too(scene):
    scene.frames(pack_peer_frame(PeerFrame(CLUSTER, "n2", 99, "tcp://two", "n1", STORE, (b"a",))))
    scene.say(Outbound((("n2", 99, b"a"), ("n2", 0, b"b"))))
    assert sent_to(scene) == [("n2", 99, (b"a",)), ("n2", 22, (b"b",))]
    assert scene.port.peers == ADDRESSES


def test_asking_who_is_there():
    """Also across clusters: only so can a refusal say which one it is."""
    asking, asked = Scene(), Scene(cluster_id=-1)
    asked.actor.node = "n4"
    asked.say(Identity(0xDEF, 44, True, {}))
    asking.say(FindNode("tcp://four"))
    to, question = asking.port.sent[-1]
    assert to == "tcp://four" and asking.port.peers["tcp://four"] == "tcp://four"
    assert asked.frames(question) == []
    to, answer = asked.port.sent[-1]
    assert to == "tcp://one"
    found = NodeFound("tcp://four", "n4", 44, 0xDEF, True, "tcp://one-client", HIGHEST_LEVEL)
    assert asking.frames(answer) == [("consensus", found)]


def test_junk_that_is_for_whoever_listens_is_dropped(scene):
    assert scene.frames(frame(b"\xc1", receiver=""), frame(receiver="")) == [] and scene.port.sent == []
    assert scene.actor.status()["peer_dropped_in"] == 1


@pytest.mark.parametrize(
    ("meant", "why"),
    [
        (STORE, ""),
        (0, "it has not asked who this node is"),
        (99, "by another data directory than this one, .* remove n1 from the cluster and add it again"),
    ],
)
def test_who_waits_to_be_added_listens_to_those_who_know_its_data_directory(meant, why, caplog):
    """Not to those who know one that was here before and was wiped."""
    scene = Scene(cluster_id=-1)
    scene.say(Identity(0, STORE, True, {}))
    taken = scene.frames(frame(b"a", meant=meant))
    assert taken == ([] if why else [("consensus", Inbound((inbound(b"a", meant=meant),)))])
    assert bool(why) == bool(caplog.text) and re.search(why, caplog.text)
