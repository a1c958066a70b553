"""Flow control on links with different bandwidths and delays."""

from collections import deque

import pytest

from zraft.flow.limits import INITIAL_PEER_WINDOW, MAX_PEER_WINDOW, MIN_PEER_WINDOW
from zraft.flow.windows import PeerWindow


def carry(flow, bytes_a_ms, delay_ms, size, seconds, began_ms=0):
    """Saturate a simulated link with messages of at most `size` bytes.

    Return the bytes delivered, and the peak bytes in flight during the second half.
    """
    in_flight = deque()  # (acknowledgment time, end)
    free_ms, end, arrived, peak = 0.0, 0, 0, 0
    for now_ms in range(began_ms, began_ms + 1_000 * seconds):
        while in_flight and in_flight[0][0] <= now_ms:
            arrived = in_flight.popleft()[1]
            flow.acknowledged(arrived, now_ms)
        while flow.has_room():
            portion = flow.portion(size)
            free_ms = max(free_ms, now_ms) + portion / bytes_a_ms
            end += portion
            in_flight.append((free_ms + delay_ms, end))
            flow.sent(end, portion, now_ms)
        if now_ms >= began_ms + 500 * seconds:
            peak = max(peak, end - arrived)
    return arrived, peak


@pytest.mark.slow
@pytest.mark.parametrize(("bytes_a_ms", "delay_ms"), [(1_000, 100), (150, 100), (1_000, 10), (100, 400), (5_000, 200)])
def test_a_slow_link_is_well_utilized_without_a_long_queue(bytes_a_ms, delay_ms):
    arrived, peak = carry(PeerWindow(), bytes_a_ms, delay_ms, 128 * 1024, 60)
    assert arrived >= 0.5 * 60_000 * bytes_a_ms
    assert peak / bytes_a_ms <= delay_ms + 200, "the queuing delay is bounded"


@pytest.mark.slow
@pytest.mark.parametrize(("bytes_a_ms", "delay_ms"), [(1_000, 10), (2_500, 2), (2_500, 20)])
def test_a_long_election_timeout_does_not_lengthen_the_queue_of_a_short_link(bytes_a_ms, delay_ms):
    flow = PeerWindow(3_000)
    flow.start_slowly()
    _, peak = carry(flow, bytes_a_ms, delay_ms, 60_000, 90)
    assert peak / bytes_a_ms <= delay_ms + 200


def test_a_slow_start_measures_the_link_again():
    flow = PeerWindow(1_000)
    carry(flow, 100_000, 1, 1024 * 1024, 1)
    flow.clear()
    flow.start_slowly()
    flow.sent(1, MIN_PEER_WINDOW, 1_000)
    flow.acknowledged(1, 1_150)
    assert flow.size_bytes > MIN_PEER_WINDOW


def test_a_fast_link_gets_the_maximum_window():
    flow = PeerWindow()
    carry(flow, 100_000, 1, 1024 * 1024, 2)
    assert flow.size_bytes == MAX_PEER_WINDOW


def test_the_window_adapts_to_increased_latency():
    flow = PeerWindow()
    carry(flow, 1_000, 10, 128 * 1024, 30)
    flow.clear()
    arrived, _ = carry(flow, 1_000, 400, 128 * 1024, 60, began_ms=30_000)
    assert arrived >= 0.25 * 60_000_000


def test_light_traffic_does_not_change_the_window():
    flow = PeerWindow()
    for number in range(1, 100_000):
        flow.sent(number, 200, 10 * number)
        flow.acknowledged(number, 10 * number + number % 500)
    assert flow.size_bytes == INITIAL_PEER_WINDOW


def test_a_message_larger_than_the_window_is_sent_alone():
    flow = PeerWindow()
    flow.size_bytes = MIN_PEER_WINDOW
    assert flow.has_room() and flow.portion(1024 * 1024) == MIN_PEER_WINDOW // 2
    flow.sent(1, 1024 * 1024, 0)
    assert not flow.has_room()
    flow.acknowledged(1, 5_000)
    assert flow.has_room() and not flow


@pytest.mark.parametrize(
    ("timeout_ms", "rtt_ms", "disk_ms", "limit_ms"),
    [
        (50, 80, 0, 100),
        (150, 80, 0, 100),
        (1_000, 0, 0, 100),
        (1_000, 80, 0, 320),
        (1_000, 200, 0, 666),
        (150, 0, 300, 400),
    ],
)
def test_the_tolerated_delay_follows_the_election_timeout_the_link_and_the_disk(timeout_ms, rtt_ms, disk_ms, limit_ms):
    flow = PeerWindow(timeout_ms)
    for end, delay_ms in enumerate((0, limit_ms, limit_ms + 1), 1):
        before = flow.size_bytes
        flow.sent(end, before, 1_000 * end)
        flow.acknowledged(end, 1_000 * end + rtt_ms + delay_ms, disk_ms)
        assert (flow.size_bytes < before) == (delay_ms > limit_ms)
