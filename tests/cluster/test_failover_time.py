"""Measures downtime after crashes with the default timeouts, and checks that load alone causes no election.

The results depend on the machine and its load. `pytest -s` prints them as a table.
"""

import os
import statistics
import time

import pytest

from tests.cluster.cluster import ACTORS, eventually
from tests.cluster.probe import Prober, fill

pytestmark = [pytest.mark.long, pytest.mark.exclusive]

KILLS = int(os.environ.get("ZRAFT_TEST_KILLS", "20"))
"""The number of kills per actor."""
LEADER_KILLS = 10
LOG_ENTRIES = int(os.environ.get("ZRAFT_TEST_LOG_ENTRIES", "10000"))
LOAD_SECONDS = float(os.environ.get("ZRAFT_TEST_LOAD_SECONDS", "120"))


def row(what, gaps):
    """Return a line of the table, in milliseconds."""
    ordered = [f"{gap * 1000:6.0f}" for gap in (min(gaps), statistics.median(gaps), max(gaps))]
    return f"{what:28} {len(gaps):5} {' '.join(ordered)}"


HEADING = f"{'longest pause of writes, ms':28} kills  least median  worst"


@pytest.mark.timeout(900)
def test_downtime_after_a_leader_actor_crashes(cluster):
    """The process survives. For each actor, the median downtime is under 1 s and the maximum under 2 s."""
    fill(cluster.endpoints, LOG_ENTRIES)
    pids = {node.name: node.pid for node in cluster.running}
    gaps = {}
    with Prober(cluster.endpoints) as prober:
        for actor in ACTORS:
            gaps[actor] = []
            for _ in range(KILLS):
                node = cluster.leader()
                lives = node.incarnations()[actor]
                prober.wait_steady()
                killed = time.monotonic()
                node.kill_actor(actor)
                prober.wait_steady()
                gaps[actor].append(prober.longest_gap_seconds(killed))
                assert node.incarnations()[actor] == lives + 1
    reports = cluster.wait_converged()
    table = [HEADING, *(row(actor, gaps[actor]) for actor in ACTORS)]
    print("\n" + "\n".join(table), f"\nlog: {reports['n1']['last_index']} entries at the end, {LOG_ENTRIES} at first")
    assert {node.name: node.pid for node in cluster.running} == pids
    for actor in ACTORS:
        assert statistics.median(gaps[actor]) < 1.0, actor
        assert max(gaps[actor]) < 2.0, actor


def test_downtime_after_the_leader_is_killed(cluster):
    """After SIGKILL, the longest time without an acknowledged write is under 600 ms (the median of 10 kills)."""
    fill(cluster.endpoints, LOG_ENTRIES)
    gaps = []
    with Prober(cluster.endpoints) as prober:
        for _ in range(LEADER_KILLS):
            leader = cluster.leader()
            prober.wait_steady()
            killed = time.monotonic()
            leader.kill()
            prober.wait_steady()
            gaps.append(prober.longest_gap_seconds(killed))
            leader.start()
            cluster.wait_following(leader)
            eventually("it has caught up", lambda leader=leader: is_caught_up(cluster, leader.name))
    reports = cluster.wait_converged()
    print("\n" + HEADING + "\n" + row("the leader's process", gaps), f"\nlog: {reports['n1']['last_index']} entries")
    assert statistics.median(gaps) < 0.6


def is_caught_up(cluster, name):
    """Return whether a node has applied what the others had applied a moment ago."""
    most = max(report["last_applied"] for report in cluster.statuses().values())
    return bool(cluster.nodes[name].status()["last_applied"] >= most)


@pytest.mark.timeout(LOAD_SECONDS + 240)
def test_full_load_causes_no_election(cluster):
    """Clients write as fast as they can and keep all cores busy. The first leader still leads at the end."""
    before = cluster.leader().status()
    until = time.monotonic() + LOAD_SECONDS
    while time.monotonic() < until:
        fill(cluster.endpoints, LOG_ENTRIES)
    cluster.wait_converged()
    after = cluster.leader().status()
    attempts = sum(node.log().count("requesting pre-votes") for node in cluster.nodes.values())
    print(f"\n{LOAD_SECONDS:g} s of load: {after['last_index']:,} log entries; {attempts} pre-votes asked for in all")
    assert (after["term"], after["leader"]) == (before["term"], before["leader"])
