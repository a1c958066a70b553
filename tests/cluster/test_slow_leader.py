"""Real leaders with a slow disk, or without CPU time. tests/unit/raft/test_slowness.py checks the rules."""

import os
import signal
import time

import pytest

from tests.cluster.cluster import eventually

PATIENT = {"election_timeout_ms": [2_000, 3_000], "heartbeat_ms": 100}


def test_a_leader_with_a_slow_disk_hands_over_and_health_names_the_disk(make_cluster):
    cluster = make_cluster(3, **PATIENT)
    slow = cluster.leader()
    cluster.run("zraft-chaos", "slow-disk", slow.name, "200")
    with cluster.client(20) as client:
        eventually("the transfer", lambda: client.set("k", "v") and "this leader is slow" in slow.log(), 60)
    eventually("another node leads", lambda: cluster.leader() is not slow)
    assert f"{slow.name} has a slow disk" in cluster.run("zraft-cli", "health", status=1).output


@pytest.mark.long
def test_a_leader_that_rarely_runs_hands_over(make_cluster):
    cluster = make_cluster(3, **PATIENT)
    slow = cluster.leader()
    pid, deadline = slow.status()["pid"], time.monotonic() + 60
    while "this leader is slow" not in slow.log():
        assert time.monotonic() < deadline, "it still leads"
        os.kill(pid, signal.SIGSTOP)
        time.sleep(0.27)
        os.kill(pid, signal.SIGCONT)
        time.sleep(0.03)
    eventually("another node leads", lambda: cluster.leader() is not slow)
    assert "for its CPU" in slow.log()
