"""A client uses a follower only while it is known to serve, and is neither distant nor slow."""

import random
from itertools import pairwise

import pytest

from tests.unit.client.scripted_cluster import A, B
from zraft.client.core.reads.home import COMPARABLE_SECONDS, MAX_SKIP_SECONDS, SLOW_READS, Home
from zraft.client.core.routing.link import MAX_ROUND_TRIP_SECONDS
from zraft.client.core.routing.route import Route
from zraft.errors import Unavailable


class PrefersFollower(random.Random):
    """The follower is ranked first, because the search order begins after the leader."""

    rank = 1.0

    def uniform(self, low, high):
        self.rank /= 2
        return self.rank


@pytest.fixture
def home():
    return Home(Route([A, B], random.Random(1)), PrefersFollower())


def answer(home, now, seconds=0.001, error=None):
    """Respond to the probe that is due, and return its endpoint, or None if there is none."""
    if (probe := home.take_probe(now)) is None:
        return None
    link, call = probe
    link.on_frame(now + seconds)
    link.on_round_trip(seconds)
    call.on_done(None if error else b"", error)
    return link.endpoint


def test_a_member_that_fails_its_probes_is_probed_ever_less_often_and_never_used(home):
    probed_at = [now for now in range(200) if answer(home, now, error=Unavailable("timed out"))]
    skipped = [later - earlier - MAX_ROUND_TRIP_SECONDS for earlier, later in pairwise(probed_at)]
    assert home.link is None and skipped[:3] == [1, 2, 4] and skipped[-1] == MAX_SKIP_SECONDS


@pytest.mark.parametrize(("leader_seconds", "is_used"), [(0.001, False), (0.07, True)])
def test_a_distant_follower_is_used_only_if_the_leader_takes_as_long(home, leader_seconds, is_used):
    assert [answer(home, 0, 0.08), answer(home, 0.1, leader_seconds)] == [B, A]
    assert (home.link is not None) == is_used


@pytest.mark.parametrize(
    ("leader_seconds", "seconds", "stays"),
    [
        (0.01, [0.2] * SLOW_READS, False),
        (0.15, [0.2] * SLOW_READS, True),
        (0.01, ([0.2] * (SLOW_READS - 1) + [0.01]) * 3, True),
    ],
)
def test_a_home_is_left_if_it_keeps_being_much_slower_than_the_leader(home, leader_seconds, seconds, stays):
    answer(home, 0)
    home.on_leader_wait(leader_seconds, 0)
    for each in seconds:
        home.on_read(home.link, each, 0.5)
    assert (home.link is not None) == stays


@pytest.mark.parametrize(("now", "stays"), [(1, True), (COMPARABLE_SECONDS + 1, False)])
def test_a_timeout_leaves_the_home_unless_the_leader_was_recently_as_slow(home, now, stays):
    answer(home, 0)
    home.on_leader_wait(0.4, 0)
    home.on_timeout(0.5, now)
    assert (home.link is not None) == stays
