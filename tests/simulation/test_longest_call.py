"""How long a call can take, for each fault, route, load and round trip. The cluster reference has the bounds."""

import re
from itertools import product
from math import ceil, inf
from pathlib import Path

import pytest

from tests.sampling import repetitions
from tests.simulation.leader_faults import FAULT_SECONDS, FAULTS, LOADS, longest_calls
from tests.simulation.slow_scene import SlowScene
from tests.simulation.timed_clients import BALANCER, ROUTES, TimedClient
from zraft.client import requests

# These are literals, so that changing a timeout in the source fails this test instead of moving its bounds.
ELECTION = 0.3  # the upper end of `election_timeout_ms`
FAILOVER = 2 * ELECTION + 0.2  # with a split vote, a tunnel to the new leader, and the client's pauses
CHECK_QUORUM = ELECTION
DISK_TIMEOUT = 5 * ELECTION
STALL = 4 + 0.5  # with the interval between two probes
RETRY = 1.0  # of a request that the node does not list
LEADERLESS = 1.0  # until a client replaces its connection to a load balancer
SILENCE = 3.4  # likewise without any response
RECONNECT_BACKOFF = 3.0  # at most, before the third connection
MARKED_DOWN = 2 * (1.0 + 2.0) + 1.4  # two health checks time out, and the client's next ping takes a new connection

RESTART = "crashes, or an actor restarts"
FREEZE = "freezes, or `frontend` hangs together with `consensus` or `transport`"
CUT = "is cut off in either direction, or `consensus` or `transport` hangs"
DISK = "has a disk or a `log_writer` that hangs"
STALLED = "has an `applier` or `election_timer` that hangs"
FRONTEND = "has a `frontend` that hangs"
FOLLOWER = "works, but a follower freezes"
BOUNDS = {  # in seconds, in the order of ROUTES
    RESTART: (FAILOVER,) * 4,
    FREEZE: (FAILOVER, FAILOVER, SILENCE + FAILOVER, MARKED_DOWN),
    CUT: (CHECK_QUORUM + FAILOVER, CHECK_QUORUM + FAILOVER, RETRY + LEADERLESS + FAILOVER, MARKED_DOWN),
    # A read can wait at the former leader for an entry that its disk never stores.
    DISK: (DISK_TIMEOUT + RETRY + ELECTION,) * 2 + (DISK_TIMEOUT + RETRY + FAILOVER,) * 2,
    STALLED: (STALL + FAILOVER,) * 4,
    FRONTEND: (STALL + FAILOVER, STALL + FAILOVER, STALL + FAILOVER + SILENCE + RECONNECT_BACKOFF, MARKED_DOWN),
    FOLLOWER: (FAILOVER, inf, SILENCE + FAILOVER, MARKED_DOWN),
}

# What a distant client needs in addition, in the order of ROUTES: a handshake takes three, and each attempt takes one.
ROUND_TRIPS = (6, 6, 10, 10)
# A former leader that hears its successor redirects to it. The client allows nine for a handshake with that address,
# and needs six more for two rejections, a new connection to the load balancer, and the call.
REDIRECTED_ROUND_TRIPS = 15
ROUND_TRIP_MS = (0, 100, 300)

USUAL = [
    ("kill applier", "direct", None, 0),
    ("crash", "forwarded", None, 0),
    ("crash", "forwarded", "stale reads", 300),
    ("freeze", "direct", None, 0),
    ("freeze", "direct", "watch", 100),
    ("freeze", "load balancer", None, 0),
    ("freeze follower", "health checks", None, 0),
    ("cut inward", "forwarded", None, 0),
    ("cut both ways", "load balancer", None, 0),
    ("cut both ways", "load balancer", "stale reads", 100),
    ("cut both ways", "load balancer", "writes", 300),
    ("hang disk", "direct", None, 0),
    ("hang log_writer", "load balancer", "upload", 0),
    ("hang consensus+supervisor", "direct", None, 0),
    ("hang consensus+supervisor", "load balancer", None, 0),
    ("hang consensus+supervisor", "load balancer", "upload", 0),
    ("hang consensus+supervisor", "health checks", None, 0),
    ("hang election_timer+transport", "load balancer", None, 0),
    ("hang applier", "load balancer", None, 0),
    ("hang frontend", "forwarded", None, 0),
    ("hang frontend", "health checks", "stale reads", 0),
]
OTHERS = [cell for cell in product(FAULTS, ROUTES, (None, *LOADS), ROUND_TRIP_MS) if cell not in USUAL]


def row_of(fault):
    """Return the row of BOUNDS, or None if nothing notices the fault, because that is the supervisor's job."""
    if fault == "freeze follower":
        return FOLLOWER
    verb, *hung = re.split("[ +]", fault)
    if verb != "hang":
        return {"freeze": FREEZE, "cut": CUT}.get(verb, RESTART)
    if "consensus" in hung or "transport" in hung:
        return FREEZE if "frontend" in hung else CUT
    if stalled := {"frontend", "applier", "election_timer"}.intersection(hung):
        return None if "supervisor" in hung else FRONTEND if "frontend" in stalled else STALLED
    return DISK if "disk" in hung or "log_writer" in hung else RESTART


def bound(fault, route, load, round_trip_ms):
    row, column = row_of(fault), list(ROUTES).index(route)
    # A large write could explain a silence, so the client waits longer before it reconnects.
    is_exempt = row is None or (load == "upload" and route == "load balancer" and row in (FREEZE, FRONTEND, FOLLOWER))
    published = inf if is_exempt else BOUNDS[row][column]
    is_redirected = (fault, route) == ("cut outward", "load balancer")
    round_trips = REDIRECTED_ROUND_TRIPS if is_redirected else ROUND_TRIPS[column]
    return min(published, FAULT_SECONDS + FAILOVER) + round_trips * round_trip_ms / 1000


def as_text(seconds):
    return "no limit" if seconds == inf else f"{ceil(round(10 * seconds, 6)) / 10:g} s"


@pytest.mark.slow
@pytest.mark.parametrize(("fault", "route", "load", "round_trip_ms"), USUAL + repetitions(OTHERS))
def test_no_call_exceeds_its_bound(fault, route, load, round_trip_ms):
    assert max(longest_calls(fault, route, load, round_trip_ms, seed=0)) <= bound(fault, route, load, round_trip_ms)


def test_a_call_leaves_an_isolated_leader_before_a_long_election_timeout_has_passed():
    scene = SlowScene(election_timeout_ms=(1_000, 4_000), heartbeat_ms=200)
    leader, endpoint_of = scene.pick("leader"), scene.cluster.shared.endpoint_of
    client = TimedClient(scene.cluster, "client", {endpoint_of[node]: [node] for node in scene.machines})
    client.repeat(requests.set_key("k", "v"), 50)
    scene.run_for(500)
    scene.cut_off(leader)
    assert scene.ms_until(lambda: scene.leader() not in (None, leader)) < 3_500, "this seed shows nothing"
    done = len(client.durations)
    assert scene.ms_until(lambda: len(client.durations) > done) < 100


@pytest.mark.slow
@pytest.mark.parametrize("fault", ["hang consensus", "hang consensus+supervisor"])
@pytest.mark.parametrize("after_ms", [100, 5_000])
def test_a_new_client_leaves_a_former_leader_behind_a_load_balancer(fault, after_ms):
    scene = SlowScene()
    leader = scene.pick("leader")
    FAULTS[fault](scene, leader)
    scene.run_for(after_ms)
    client = TimedClient(scene.cluster, "late", {BALANCER: sorted(scene.machines, key=leader.name.__ne__)})
    client.repeat(requests.set_key("k", "v"), 50)
    scene.run_until(lambda: client.durations, 1000 * (SILENCE + FAILOVER))
    assert not client.errors


@pytest.mark.slow
def test_a_timeout_at_the_new_leader_does_not_send_a_client_back_to_a_hung_one():
    scene = SlowScene()
    former, endpoint_of = scene.pick("leader"), scene.cluster.shared.endpoint_of
    FAULTS["hang consensus+supervisor"](scene, former)
    client = TimedClient(scene.cluster, "client", {endpoint_of[node]: [node] for node in scene.machines}, timeout=0.3)
    client.repeat(requests.set_key("k", "v"), 50)
    scene.run_for(3_000)
    client.durations.clear()
    for machine in scene.machines.values():
        machine.disk.stalled_until_us = scene.cluster.scheduler.now_us + 400_000
    scene.run_for(3_000)
    assert 0.3 < max(client.durations) < 0.6


def test_the_cluster_reference_has_these_bounds():
    page = (Path(__file__).parents[2] / "docs/reference/cluster.md").read_text()
    rows = [[row, *map(as_text, bounds)] for row, bounds in BOUNDS.items()]
    rows.append(["*plus this many round trips of the client*", *map(str, ROUND_TRIPS)])
    assert [row for row in rows if f"| {' | '.join(row)} |" not in page] == []
    assert f"costs {REDIRECTED_ROUND_TRIPS} round trips" in " ".join(page.split())
