"""Links that hold frames back, and links with extra delay."""

import pytest

from zraft.protocol.wire.peers import PeerFrame, pack_peer_frame
from zraft.sim.cluster import SimCluster
from zraft.sim.network import HELD_FRAMES
from zraft.sim.options import Options
from zraft.sim.transcript import Trace

DELAY_US = (1_000, 20_000)


def packed(body, part=()):
    return pack_peer_frame(PeerFrame(1, "n1", 1, "", "n2", 1, (body,), 2, part))


class Arrivals:
    """A network of two nodes, and the arrivals at n2 of frames from n1."""

    def __init__(self, **options):
        cluster = SimCluster(1, Options(nodes=2, clients=0, delay_us=DELAY_US, **options), Trace())
        self.network = cluster.network
        self.scheduler = cluster.scheduler
        self.seen = []
        self.network.deliver = self._arrive

    def _arrive(self, name, actor, port_name, frame):
        self.seen.append((self.scheduler.now_us, frame))

    def send(self, number):
        self.network.send_peer("n1", "n2", b"%d" % number)

    def frames(self):
        self.scheduler.run_until(self.scheduler.now_us + 10_000_000)
        return [frame for _, frame in self.seen]


def test_a_cut_link_that_holds_frames_delivers_the_first_of_them_in_order():
    link = Arrivals()
    link.network.cut_link("n1", "n2", hold=True)
    for number in range(HELD_FRAMES + 10):
        link.send(number)
    assert link.frames() == []
    link.network.heal_link("n1", "n2")
    assert link.frames() == [b"%d" % number for number in range(HELD_FRAMES)]


def test_cut_link_without_hold_drops_all_frames():
    link = Arrivals()
    link.network.cut_link("n1", "n2", hold=False)
    link.send(1)
    link.network.heal_link("n1", "n2")
    assert link.frames() == []


def test_a_link_lags_in_one_direction():
    link = Arrivals()
    link.network.lag_us["n1", "n2"] = 400_000
    assert not link.network.is_healthy("n2", "n1")
    link.send(1)
    link.network.send_peer("n2", "n1", b"back")
    assert link.frames() == [b"back", b"1"]
    back_us, there_us = (time_us for time_us, _ in link.seen)
    assert back_us < DELAY_US[1] < 400_000 < there_us
    link.network.heal()
    assert link.network.is_healthy("n2", "n1")


def test_bandwidth_limit_applies_only_to_bulk_frames():
    link = Arrivals(bulk_bytes_per_second=1_000)
    bulky = [packed(b"x" * 500), packed(b"y" * 500)]
    for frame in bulky:
        link.network.send_peer("n1", "n2", frame, bulky=True)
    link.network.send_peer("n1", "n2", b"heartbeat")
    assert link.frames() == [b"heartbeat", *bulky]
    first_us, *_, last_us = (time_us for time_us, _ in link.seen)
    assert first_us < 100_000 and last_us >= 1_000_000


def test_throttled_frames_arrive_exactly_once_after_healing():
    link = Arrivals(bulk_bytes_per_second=100)
    bulky = [packed(b"x" * 500), packed(b"y" * 500)]
    for frame in bulky:
        link.network.send_peer("n1", "n2", frame, bulky=True)
    link.network.heal()
    link.scheduler.run_until(1_000)
    assert [frame for _, frame in link.seen] == bulky == link.frames()


def test_frames_are_reordered():
    link = Arrivals()
    for number in range(20):
        link.send(number)
    frames = link.frames()
    assert frames != [b"%d" % number for number in range(20)] and len(frames) == 20


@pytest.mark.parametrize("large_bytes", [0, 100])
def test_fragments_stay_in_order(large_bytes):
    link = Arrivals(large_bytes=large_bytes)
    parts = [packed(b"x", (number + 1, number, 20)) for number in range(20)]
    for part in parts:
        link.network.send_peer("n1", "n2", part, bulky=True)
    assert link.frames() == parts


def test_held_frames_can_arrive_after_newer_ones():
    link = Arrivals()
    link.network.cut_link("n1", "n2", hold=True)
    link.send(1)
    held = link.network.take_held("n1", "n2")
    link.send(2)
    assert link.frames() == [b"2"]
    link.network.arrive_late("n2", held)
    assert link.frames() == [b"2", b"1"]
    assert link.network.take_held("n1", "n2") == []
