"""How long reads and watches wait when the follower that serves them fails. The cluster reference has the bounds."""

import re
from math import inf
from pathlib import Path

import pytest

from tests.sampling import repetitions
from tests.simulation.follower_faults import FAULTS, HomeScene, longest_waits
from tests.unit.client.core.reads.spread_scene import spread_reads, spread_watches

STOP = "is stopped with SIGTERM"
LAG = "lags, is cut off, or has a slow or hung disk or link"
SILENT = "crashes or freezes, an actor restarts, or `frontend` hangs"
STALLED = "has an `applier` or `consensus` that hangs"
BOUNDS = {STOP: (0.5, 0.2), LAG: (0.7, 0.7), SILENT: (0.5, 1.4), STALLED: (1.3, 5.5)}
"""In seconds, for a read and for an event. They are literals, so that a changed timeout fails this test."""
ROUND_TRIPS = 6

USUAL = [
    ("stop", 3, 0),
    ("lag", 3, 0),
    ("cut outward", 5, 0),
    ("cut both ways", 3, 100),
    ("slow link by 250 ms", 3, 0),
    ("slow disk by 250 ms", 3, 0),
    ("hang disk", 3, 0),
    ("crash", 3, 0),
    ("freeze", 3, 300),
    ("hang applier", 3, 0),
]
CELLS = [(fault, 3, 0) for fault in FAULTS]
CELLS += [(fault, *setting) for fault in FAULTS if "+" not in fault for setting in ((5, 0), (3, 300))]
OTHERS = [cell for cell in CELLS if cell not in USUAL]


def bounds(fault, round_trip_ms):
    verb, *hung = re.split("[ +]", fault)
    if verb != "hang":
        read, event = BOUNDS[{"stop": STOP, "lag": LAG, "cut": LAG, "slow": LAG}.get(verb, SILENT)]
    elif "frontend" in hung:
        read, event = BOUNDS[SILENT]
    elif "applier" in hung or "consensus" in hung:
        read, event = BOUNDS[STALLED]
        event = inf if "supervisor" in hung else event  # only the supervisor notices this
    else:
        read, event = BOUNDS[LAG]
    return [seconds + ROUND_TRIPS * round_trip_ms / 1000 for seconds in (read, event)]


@pytest.mark.slow
@pytest.mark.parametrize(("fault", "nodes", "round_trip_ms"), USUAL + repetitions(OTHERS))
def test_no_wait_exceeds_its_bound(fault, nodes, round_trip_ms):
    read_bound, event_bound = bounds(fault, round_trip_ms)
    seconds = max(read_bound, 0 if event_bound == inf else event_bound) + 1
    read, event = longest_waits(fault, nodes, round_trip_ms, seed=0, seconds=seconds)
    assert read <= read_bound and event <= event_bound


@pytest.mark.slow
@pytest.mark.parametrize(("round_trip_ms", "is_left"), [(40, False), (150, True)])
def test_a_reader_leaves_a_follower_that_is_far_from_the_leader(round_trip_ms, is_left):
    scene = HomeScene()
    reader = scene.reader()
    scene.run_until(lambda: spread_reads(scene.home))
    scene.slow_down(round_trip_ms=round_trip_ms, names=[scene.home.name])
    scene.run_for(1_800)
    assert (scene.home_of(reader) is not scene.home) == is_left


@pytest.mark.slow
@pytest.mark.parametrize(("delay_ms", "is_used"), [(5, True), (50, False)])
def test_clients_avoid_a_follower_that_is_far_from_them(delay_ms, is_used):
    scene = HomeScene()
    network, scheduler, send = scene.cluster.network, scene.cluster.scheduler, scene.cluster.network.send_client

    def send_client(sender, receiver, frame, is_response):
        delay_us = 1000 * delay_ms if receiver == scene.home.name else 0
        scheduler.at(scheduler.now_us + delay_us, send, sender, receiver, frame, is_response)
        return True

    network.send_client = send_client
    scene.write_every(100)
    scene.reader(), scene.watcher()
    scene.run_for(1_500)
    assert bool(spread_reads(scene.home)) == bool(spread_watches(scene.home)) == is_used


def test_the_cluster_reference_has_these_bounds():
    page = (Path(__file__).parents[2] / "docs/reference/cluster.md").read_text()
    rows = [f"| {row} | {read:g} s | {event:g} s |" for row, (read, event) in BOUNDS.items()]
    rows.append(f"| *plus this many round trips of the client* | {ROUND_TRIPS} | {ROUND_TRIPS} |")
    assert [row for row in rows if row not in page] == []
