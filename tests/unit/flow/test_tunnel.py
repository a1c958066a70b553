"""A tunnel delivers frames once and in order over any network (forwarded-once), within a window."""

from random import Random

import pytest

from zraft.flow import limits
from zraft.flow.tunnel import KEEPALIVE_MS, TIMEOUT_MS, ItemKind, Tunnel
from zraft.protocol.wire.peers import unpack_tunnel_items
from zraft.protocol.wire.values import MAX_FRAME_BYTES, WireError


def run(sender, receiver, arrivals, until_ms):
    """Connect two ends. `arrivals(packet, now_ms)` lists when a packet arrives. Return the items with their times."""
    in_transit, items = [], []
    for now_ms in range(0, until_ms, 5):
        for end, other in ((sender, receiver), (receiver, sender)):
            in_transit += [(at, other, each) for each in end.take_packets(now_ms) for at in arrivals(each, now_ms)]
        due = [each for each in in_transit if each[0] <= now_ms]
        in_transit = [each for each in in_transit if each[0] > now_ms]
        items += [(now_ms, *item) for _, end, packet in due for item in end.receive(packet, now_ms)]
    return items


@pytest.mark.parametrize("seed", range(5))
def test_frames_arrive_once_and_in_order_despite_loss_duplication_and_reordering(seed):
    rng, sender = Random(seed), Tunnel(1, 2, 0)
    frames = [(rng.choice([b"a", b"b"]), rng.randbytes(rng.choice([1, 100, 30_000]))) for _ in range(40)]
    for connection, frame in frames:
        sender.put(ItemKind.FRAME, connection, frame)
    items = run(
        sender, Tunnel(1, 2, 0), lambda _, now: [now + rng.randrange(60) for _ in range(rng.randrange(3))], 20_000
    )
    assert sorted((item[2:] for item in items), key=lambda each: each[0]) == sorted(frames, key=lambda each: each[0])
    assert (sender.total_queued_bytes, sender.queued_bytes) == (0, {})


def test_a_lost_last_packet_is_sent_again():
    sender, copies = Tunnel(1, 2, 0), []
    sender.put(ItemKind.FRAME, b"a", b"only")

    def arrivals(packet, now_ms):
        copies.extend([now_ms] * bool(packet.data))
        return [] if packet.data and len(copies) == 1 else [now_ms]

    assert [item[3] for item in run(sender, Tunnel(1, 2, 0), arrivals, 300)] == [b"only"]
    assert len(copies) == 2


def test_a_large_frame_neither_fills_a_slow_link_nor_delays_another_connection():
    sender, link = Tunnel(1, 2, 0), {"free_ms": 0, "longest_ms": 0, "bytes": 0}
    sender.put(ItemKind.FRAME, b"large", bytes(1_000_000))
    sender.put(ItemKind.FRAME, b"small", b"x")

    def arrivals(packet, now_ms):  # 500 kB/s
        if not packet.data and not packet.number:
            return [now_ms]  # from the receiver
        link["free_ms"] = max(link["free_ms"], now_ms) + len(packet.data) / 500
        link["longest_ms"] = max(link["longest_ms"], link["free_ms"] - now_ms)
        link["bytes"] += len(packet.data)
        return [link["free_ms"]]

    (small_ms, _, first, _), (_, _, second, _) = run(sender, Tunnel(1, 2, 0), arrivals, 2_200)
    assert (first, second) == (b"small", b"large") and small_ms < 50
    assert link["longest_ms"] < 250 and link["bytes"] < 1_010_000


def test_few_packets_are_in_flight_without_an_acknowledgment():
    sender, packets = Tunnel(1, 2, 0), []
    for _ in range(100):
        sender.put(ItemKind.FRAME, b"a", b"x")
        packets += sender.take_packets(0)
    assert len(packets) == limits.MAX_TUNNEL_PACKETS
    assert sender.total_queued_bytes == 100 - sum(len(unpack_tunnel_items(each.data)) for each in packets)


def test_keepalives_keep_an_idle_tunnel_open():
    one, other = Tunnel(1, 2, 0), Tunnel(1, 2, 0)
    run(one, other, lambda _, now_ms: [now_ms], 2 * TIMEOUT_MS)
    assert not one.has_timed_out(3 * TIMEOUT_MS - KEEPALIVE_MS - 10)
    assert one.has_timed_out(3 * TIMEOUT_MS)


def test_a_frame_beyond_the_size_limit_is_an_error():
    sender = Tunnel(1, 2, 0)
    sender.put(ItemKind.FRAME, b"a", bytes(2 * MAX_FRAME_BYTES))
    with pytest.raises(WireError):
        run(sender, Tunnel(1, 2, 0), lambda _, now_ms: [now_ms], 1_000)
