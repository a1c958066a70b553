"""Large peer messages are split into parts, sent with flow control, and delivered whole or not at all.

Safety rule: whole-or-lost.
"""

from functools import partial
from random import Random

import pytest

from tests.unit.fake_bus import FakeContext, FakePort, run_batch
from zraft.actors.transport import Transport
from zraft.flow.limits import LARGE_MESSAGE_BYTES
from zraft.flow.parts import PROBE_AFTER_MS, Part, PartReceiver, PartSender
from zraft.messages import AppendEntries, Entry, Heartbeat, Identity, Inbound, Outbound, Peer
from zraft.protocol.limits import MAX_MEMBERS
from zraft.protocol.wire.peers import EntriesCache, PeerFrame, pack_peer, pack_peer_frame, unpack_peer_frame
from zraft.protocol.wire.values import MAX_FRAME_BYTES, WireError
from zraft.raft import Address

LARGE = bytes(range(256)) * 4096
HEARTBEAT = pack_peer(Heartbeat(1, 0, 1), EntriesCache())
ENTRIES = pack_peer(AppendEntries(1, 0, 0, 0, (Entry(1, 0, 1, LARGE),)), EntriesCache())
NEXT_ENTRIES = pack_peer(AppendEntries(1, 1, 1, 0, (Entry(1, 0, 1, b"small"),)), EntriesCache())


def carry(sending, receiving, bytes_a_ms, delay_ms, lose=lambda part: False, seconds=60, late_ms=lambda: 0):
    """Send the queued messages over a simulated link. `late_ms` returns the peer's acknowledgment delay.

    Return the delivered messages and the longest queueing delay in milliseconds.
    """
    arrived, in_flight, free_ms, longest_ms = [], [], 0.0, 0.0
    for now_ms in range(1_000 * seconds):
        while in_flight and in_flight[0][0] <= now_ms:
            sending.acknowledged(in_flight.pop(0)[1].number, now_ms)
        for part in sending.next_parts(now_ms):
            if lose(part):
                continue
            free_ms = max(free_ms, now_ms) + len(part.data) / bytes_a_ms
            longest_ms = max(longest_ms, free_ms - now_ms)
            earliest_ms = in_flight[-1][0] if in_flight else 0
            in_flight.append((max(earliest_ms, free_ms + 2 * delay_ms + late_ms()), part))
            body = receiving.add("n1", part)
            arrived += [] if body is None else [body]
    return arrived, longest_ms


def test_small_messages_go_whole_unless_they_would_overtake_a_large_one():
    sending = PartSender(Random(1))
    assert not sending.add([b"s" * LARGE_MESSAGE_BYTES, b""])
    assert sending.add([LARGE])
    assert sending.add([b"small"])
    assert carry(sending, PartReceiver(), 1_000, 50)[0] == [LARGE, b"small"]
    assert not sending.add([b"small"])


@pytest.mark.slow
@pytest.mark.parametrize(("bytes_a_ms", "delay_ms"), [(1_000, 50), (1_000, 25), (350, 20), (10_000, 50)])
def test_a_slow_link_is_well_utilized_without_a_long_queue(bytes_a_ms, delay_ms):
    sending = PartSender(Random(1))
    sending.add([LARGE] * 10)
    seconds = 1 + int(10 * len(LARGE) / bytes_a_ms / 700)
    arrived, longest_ms = carry(sending, PartReceiver(), bytes_a_ms, delay_ms, seconds=seconds)
    assert arrived == [LARGE] * 10
    assert longest_ms < 600


@pytest.mark.parametrize("most_late_ms", [0, 200])
def test_a_fast_link_is_well_utilized_even_if_the_peer_is_busy(most_late_ms):
    random, sending = Random(1), PartSender(Random(1))
    sending.add([LARGE] * 10)
    late_ms = partial(random.uniform, 0, most_late_ms)
    assert carry(sending, PartReceiver(), 100_000, 0, seconds=2, late_ms=late_ms)[0] == [LARGE] * 10


@pytest.mark.thorough
def test_a_message_with_a_lost_part_is_lost_and_the_next_ones_arrive():
    random = Random(2)
    for _ in range(20):
        sending, receiving = PartSender(Random(1)), PartReceiver()
        bodies = [bytes([number]) * random.randrange(1, 300_000) for number in range(20)]
        sending.add([LARGE, *bodies])
        arrived, _ = carry(sending, receiving, 1_000, 50, lambda part: random.random() < 0.1)
        remaining = iter([LARGE, *bodies])
        assert all(body in remaining for body in arrived), "in order, each once, and unchanged"
        assert len(arrived) > 5
        sending.add([LARGE])
        assert carry(sending, receiving, 1_000, 50)[0] == [LARGE]


def test_the_parts_of_two_messages_are_never_mixed():
    one, other, receiving = PartSender(Random(1)), PartSender(Random(2)), PartReceiver()
    one.add([LARGE])
    other.add([bytes(len(LARGE))])
    [first, *_], [_, *others] = list(one.next_parts(0)), list(other.next_parts(0))
    assert others[0].offset == len(first.data)
    assert [receiving.add("n1", part) for part in (first, *others)] == [None] * (1 + len(others))


def test_reassembly_buffers_are_bounded():
    receiving = PartReceiver()
    for number in range(MAX_MEMBERS + 1):
        assert receiving.add(f"n{number}", Part(1, 0, 2, b"a")) is None
    assert receiving.add("n0", Part(2, 1, 2, b"b")) is None
    assert receiving.add("n1", Part(2, 1, 2, b"b")) == b"ab"
    begins = range(0, MAX_FRAME_BYTES + len(LARGE), len(LARGE))
    too_large = [Part(begin + len(LARGE), begin, begins.stop, LARGE) for begin in begins]
    assert [receiving.add("n1", part) for part in too_large] == [None] * len(begins)


def test_the_sender_probes_and_resumes_after_losing_a_whole_window():
    sending = PartSender(Random(1))
    sending.add([LARGE, LARGE])
    lost = list(sending.next_parts(0))
    assert lost and not list(sending.next_parts(PROBE_AFTER_MS - 1))
    [probe] = sending.next_parts(PROBE_AFTER_MS)
    assert probe == Part(lost[-1].number, 0, 0, b"")
    sending.acknowledged(probe.number, PROBE_AFTER_MS + 100)
    assert carry(sending, PartReceiver(), 1_000, 50)[0] == [LARGE]


class Node:
    """A transport actor with a fake port."""

    def __init__(self, name, peer):
        self.port = FakePort()
        self.context = FakeContext("transport", ports={"peers": self.port})
        self.transport = Transport(self.context, name, Address(f"tcp://{name}-client", f"tcp://{name}"))
        self.say(Identity(7, 1, False, {peer: Peer(f"tcp://{peer}", 1)}))

    def say(self, message):
        run_batch(self.transport, ("consensus", message))

    def frames_of(self, other):
        """Receive all frames that `other` has sent, and return the lengths of their `part` fields."""
        frames = [frame for _, frame in other.port.sent]
        other.port.sent.clear()
        self.transport.receive_frames("peers", frames)
        self.transport.end_batch()
        return {len(unpack_peer_frame(frame).part) for frame in frames}


def test_messages_are_split_and_arrive_in_order():
    leader, follower = Node("n1", "n2"), Node("n2", "n1")
    follower.say(Outbound((("n1", 0, HEARTBEAT),)))
    leader.frames_of(follower)
    leader.say(Outbound((("n2", 0, ENTRIES), ("n2", 0, HEARTBEAT))))
    leader.say(Outbound((("n2", 0, NEXT_ENTRIES),)))
    seen = set()
    while leader.port.sent:
        seen |= follower.frames_of(leader) | leader.frames_of(follower)
    assert seen == {0, 1, 3}
    bodies = [
        body
        for _, message in follower.context.taken()
        if type(message) is Inbound
        for _, _, _, bodies in message.frames
        for body in bodies
    ]
    assert [body for body in bodies if body != HEARTBEAT] == [ENTRIES, NEXT_ENTRIES] and HEARTBEAT in bodies


@pytest.mark.parametrize(
    ("part", "bodies"), [((1,), (b"x",)), ((1, 0, 5), ()), ((1, 0), (b"x",)), ((-1,), ()), (("1",), ())]
)
def test_frames_with_wrong_parts_are_refused(part, bodies):
    data = pack_peer_frame(PeerFrame(7, "n2", 1, "tcp://n2", "n1", 1, bodies, 2, part))
    with pytest.raises(WireError, match="invalid part"):
        unpack_peer_frame(data)


@pytest.fixture
def leader():
    """A leader's transport that knows that its follower supports multipart messages."""
    leader, follower = Node("n1", "n2"), Node("n2", "n1")
    follower.say(Outbound((("n1", 0, HEARTBEAT),)))
    leader.frames_of(follower)
    return leader


def test_queued_parts_are_dropped_when_the_follower_is_replaced(leader):
    leader.say(Outbound((("n2", 0, ENTRIES),)))
    assert leader.port.sent
    leader.port.sent.clear()
    leader.say(Identity(7, 1, False, {"n2": Peer("tcp://n2", 2)}))
    leader.context.clock.now_ms += PROBE_AFTER_MS
    leader.transport.end_batch()
    assert not leader.port.sent


def test_without_a_connection_large_messages_are_lost(leader):
    leader.port.accepts = False
    leader.say(Outbound((("n2", 0, ENTRIES),)))
    leader.port.accepts = True
    leader.transport.end_batch()
    assert not leader.port.sent
    assert leader.transport.status()["peer_dropped_out"] == 1
