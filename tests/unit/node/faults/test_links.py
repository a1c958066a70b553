"""FaultyPeerPort and FaultyTransport drop and delay frames, tested in virtual time."""

from random import Random

import pytest

from tests.unit.fake_bus import Clock, FakeContext, FakePort, run_batch
from zraft.actors.transport import Transport
from zraft.messages import AppendEntries, Entry, Identity, Inbound, Outbound, Peer
from zraft.node.faults import links as faulty_links
from zraft.node.faults.links import FaultyPeerPort, FaultyTransport
from zraft.node.faults.state import Faults
from zraft.protocol.levels import HIGHEST_LEVEL
from zraft.protocol.wire.peers import EntriesCache, PeerFrame, pack_peer, pack_peer_frame, unpack_peer_frame
from zraft.raft import Address

PEERS = {"n2": "tcp://two", "n3": "tcp://three"}
OWN = Address("tcp://one-client", "tcp://one")
CUT = {"drop": 1}


def frame(body, sender="n2"):
    return pack_peer_frame(PeerFrame(1, sender, 22, "", "n1", 0, (body,)))


class Scene:
    """The transport actor of n1, with a faulty port that wraps `inner`."""

    def __init__(self):
        self.clock = Clock(1_000)
        self.inner = InnerPort()
        self.faults = Faults()
        self.faults.peers = PEERS
        self.port = FaultyPeerPort(self.inner, self.faults, Random(1), lambda: self.clock.now_ms)
        self.restart()

    def restart(self):
        self.context = FakeContext("transport", clock=self.clock, ports={"peers": self.port})
        self.actor = FaultyTransport(self.context, "n1", OWN)
        self.actor.on_start()
        run_batch(
            self.actor,
            ("consensus", Identity(1, 11, False, {name: Peer(address, 0) for name, address in PEERS.items()})),
        )

    def rules(self, **rules):
        assert self.faults.set({"links": rules}) == ""

    def send(self, *messages):
        """Send these messages as consensus would. Return those that leave immediately."""
        run_batch(self.actor, ("consensus", Outbound(tuple((peer, 0, body) for peer, body in messages))))
        return self.inner.left()

    def receive(self, *frames):
        """Deliver these frames. Return the messages that reach consensus immediately."""
        self.inner.inbox.extend(frames)
        taken = self.port.drain(100)
        if taken:
            self.actor.receive_frames("peers", taken)
        self.actor.end_batch()
        return self.heard()

    def heard(self):
        heard = [message for _, message in self.context.taken() if type(message) is Inbound]
        return [(peer, body) for message in heard for peer, _, _, bodies in message.frames for body in bodies]

    def wake(self):
        """Advance to the actor's requested wakeup time, run the actor, and return that time."""
        due_ms = self.actor.wakeup_ms
        if due_ms is not None:
            self.clock.now_ms = max(self.clock.now_ms, due_ms)
            self.actor.wakeup_ms = None
            self.actor.on_wakeup(self.clock.now_ms)
            self.actor.end_batch()
        return due_ms


class InnerPort(FakePort):
    def watch(self, listen):
        self.listen = listen

    def close(self):
        self.closed = True

    def left(self):
        sent, self.sent = self.sent, []
        return [(to, body) for to, data in sent for body in unpack_peer_frame(data).bodies]


@pytest.fixture
def scene():
    return Scene()


def test_without_faults_everything_passes_at_once(scene):
    assert scene.inner.peers == PEERS and scene.port.peers == tuple(PEERS)
    assert scene.send(("n2", b"a"), ("n3", b"b")) == [("n2", b"a"), ("n3", b"b")]
    assert scene.receive(frame(b"c"), frame(b"d", "n3")) == [("n2", b"c"), ("n3", b"d")]
    assert scene.actor.wakeup_ms is None
    scene.inner.accepts = False
    assert scene.port.send("n2", b"") is False
    scene.inner.surplus_parts = 4
    assert scene.port.surplus_parts == 4
    scene.port.watch(list)
    scene.port.close()
    assert scene.inner.listen is list and scene.inner.closed


def test_a_cut_link_loses_everything_in_its_direction(scene):
    scene.rules(n2={"in": CUT}, n3={"out": CUT})
    assert scene.send(("n2", b"a"), ("n3", b"b")) == [("n2", b"a")]
    assert scene.receive(frame(b"c"), frame(b"d", "n3")) == [("n3", b"d")]
    assert scene.actor.counts["peer_dropped_out"] == 0, "the sender cannot see injected loss"
    scene.rules()
    assert scene.send(("n3", b"e")) == [("n3", b"e")]
    assert scene.receive(frame(b"f")) == [("n2", b"f")]
    assert scene.actor.wakeup_ms is None, "a cut link buffers no frames"


@pytest.mark.parametrize("direction", ["in", "out"])
def test_a_cut_link_counts_as_unconnected_but_a_lossy_one_does_not(scene, direction):
    scene.rules(n2={direction: CUT}, n3={direction: {"drop": 0.5}})
    assert scene.actor.status()["unconnected_peers"] == {"n2": 0}
    scene.inner.accepts = False
    assert scene.actor.status()["unconnected_peers"] == {"n2": 1_000, "n3": 1_000}


def test_the_given_fraction_of_frames_is_dropped(scene):
    scene.rules(**{"*": {"in": {"drop": 0.25}, "out": {"drop": 0.75}}})
    arrived = sum(len(scene.receive(frame(b"x"))) for _ in range(1000))
    left = sum(len(scene.send(("n3", b"x"))) for _ in range(1000))
    assert 700 < arrived < 800 and 200 < left < 300


def test_delayed_frames_come_when_they_are_due(scene):
    scene.rules(n2={"in": {"delay_ms": [30, 30]}, "out": {"delay_ms": [50, 50]}})
    assert scene.receive(frame(b"a"), frame(b"b", "n3"), frame(b"c")) == [("n3", b"b")]
    assert scene.send(("n2", b"d"), ("n3", b"e")) == [("n3", b"e")]
    assert scene.wake() == 1_030
    assert scene.heard() == [("n2", b"a"), ("n2", b"c")]
    assert scene.inner.left() == []
    assert scene.wake() == 1_050
    assert scene.inner.left() == [("n2", b"d")]
    assert scene.heard() == [] and scene.actor.wakeup_ms is None


def test_independent_delays_reorder_frames(scene):
    scene.rules(**{"*": {"in": {"delay_ms": [10, 40.5]}}})
    bodies = [b"%d" % number for number in range(50)]
    assert scene.receive(*map(frame, bodies)) == []
    arrived = []
    while (due_ms := scene.wake()) is not None:
        assert 1_010 <= due_ms <= 1_041
        arrived += [body for _, body in scene.heard()]
    assert arrived != bodies and sorted(arrived) == sorted(bodies)


def test_a_wakeup_that_comes_early_delivers_nothing(scene):
    scene.rules(n2={"in": {"delay_ms": [30, 30]}})
    scene.receive(frame(b"a"))
    scene.actor.wakeup_ms = None
    scene.actor.on_wakeup(scene.clock.now_ms)
    scene.actor.end_batch()
    assert scene.heard() == [] and scene.actor.wakeup_ms == 1_030


def test_delayed_frames_survive_a_transport_restart(scene):
    scene.rules(n2={"in": {"delay_ms": [30, 30]}, "out": {"delay_ms": [30, 30]}})
    scene.send(("n2", b"a"))
    scene.receive(frame(b"b"))
    scene.restart()
    assert scene.wake() == 1_030
    assert (scene.inner.left(), scene.heard()) == ([("n2", b"a")], [("n2", b"b")])
    assert scene.send(("n2", b"c")) == [], "the faults survive too"


def test_a_large_message_is_delayed_or_lost_as_a_whole(scene):
    large = pack_peer(AppendEntries(1, 0, 0, 0, (Entry(1, 0, 1, bytes(1_000_000)),)), EntriesCache())
    scene.receive(pack_peer_frame(PeerFrame(1, "n2", 22, "", "n1", 0, (b"a",), HIGHEST_LEVEL)))
    scene.rules(n2={"out": {"delay_ms": [0, 30]}})
    scene.send(("n2", large))
    scene.wake()
    assert scene.inner.left() == [("n2", large)]


def test_restarted_transport_schedules_its_wakeup_on_start(scene):
    scene.rules(n2={"out": {"delay_ms": [30, 30]}})
    scene.send(("n2", b"a"))
    successor = FaultyTransport(FakeContext("transport", ports={"peers": scene.port}), "n1", OWN)
    successor.on_start()
    assert successor.wakeup_ms == 1_030


def test_delayed_frames_are_dropped_if_the_link_is_cut(scene):
    scene.rules(**{"*": {"in": {"delay_ms": [30, 30]}, "out": {"delay_ms": [30, 30]}}})
    scene.send(("n2", b"a"), ("n3", b"b"))
    scene.receive(frame(b"c"), frame(b"d", "n3"))
    scene.rules(n2={"in": CUT, "out": CUT})
    scene.wake()
    assert (scene.inner.left(), scene.heard()) == ([("n3", b"b")], [("n3", b"d")])


def test_delay_queue_is_bounded(monkeypatch):
    monkeypatch.setattr(faulty_links, "MAX_HELD_FRAMES", 3)
    scene = Scene()
    scene.rules(n2={"in": {"delay_ms": [30, 30]}})
    for _ in range(2):
        scene.receive(*(frame(b"%d" % number) for number in range(5)))
        scene.wake()
        assert scene.heard() == [("n2", b"0"), ("n2", b"1"), ("n2", b"2")]
    monkeypatch.setattr(faulty_links, "MAX_HELD_BYTES", 1_000)
    scene.receive(frame(b"small"), frame(bytes(1_000)))
    scene.wake()
    assert scene.heard() == [("n2", b"small")]


def test_malformed_frames_are_passed_to_the_transport(scene):
    scene.rules(n2={"in": CUT})
    assert scene.receive(b"junk", frame(b"a", "n3")) == [("n3", b"a")]
    assert scene.actor.counts["peer_dropped_in"] == 1


def test_faulty_transport_has_the_transport_actor_name():
    assert FaultyTransport.name == Transport.name
