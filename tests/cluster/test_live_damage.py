"""Under load, every kind of damage to every kind of file on one node is repaired within a minute, with nothing lost."""

import itertools
import shutil
import time
from random import Random

import pytest

from tests.cluster.cluster import eventually
from tests.cluster.recorded_load import RecordedLoad
from zraft.chaos.damage import inflict, remaining_damage
from zraft.node.faults.damage import FILES, KINDS
from zraft.node.offline.inspection import DataHealth, inspect_directory

REPAIR_SECONDS = 60.0
POLL_SECONDS = 0.25
FROM_PEERS = "this node is being repaired"
SETTINGS = {
    "election_timeout_ms": [600, 1200],
    "repairs_per_day": 100,
    "snapshot": {"entries": 2000, "keep": 200},
}
MATRIX = list(itertools.product(FILES, KINDS, ("running", "stopped"), ("leader", "follower")))
SAMPLE = [
    ("log-end", "zero", "stopped", "leader"),
    ("log", "delete", "running", "follower"),
    ("snapshot", "flip", "stopped", "follower"),
    ("meta", "truncate", "running", "leader"),
]


def directory_of(cluster, node):
    return cluster.folder / node.name


def wait_repaired(cluster, node, since):
    """Return the seconds from `since` until the node is a voter with intact files."""
    while True:
        report = cluster.statuses([node]).get(node.name, {"error": True})
        damage = remaining_damage(report, directory_of(cluster, node))
        took = time.monotonic() - since
        assert node.is_running, node.how_it_ended()
        assert took < REPAIR_SECONDS, f"{node.name} was not repaired in time: {damage}"
        if not damage:
            return took
        time.sleep(POLL_SECONDS)


def damage_and_wait(cluster, case, rng):
    file, kind, state, role = case
    node = cluster.leader() if role == "leader" else rng.choice(cluster.followers())
    directory = directory_of(cluster, node)
    if file == "snapshot" and not any(directory.glob("*.snapshot")):
        cluster.run("zraft-cli", "snapshot")
        eventually("there is a snapshot", lambda: any(directory.glob("*.snapshot")))
    if state == "stopped":
        node.kill()
    since = time.monotonic()
    done = inflict(directory, file, kind, rng)
    assert done
    if state == "running":
        return wait_repaired(cluster, node, since), done
    condition, _ = inspect_directory(directory).verdict
    repairs = node.log().count(FROM_PEERS)
    node.start()
    took = wait_repaired(cluster, node, since)
    assert (node.log().count(FROM_PEERS) > repairs) == (condition is DataHealth.NEEDS_REPAIR), (condition, done)
    return took, f"{done} ({condition.value})"


def lose_directory_and_replace(cluster, node):
    directory = directory_of(cluster, node)
    node.ended_on_purpose = True
    directory.rename(directory.with_name("unmounted"))
    eventually(f"{node.name} stops", lambda: not node.is_running)
    assert f"members replace {node.name}" in node.log() and not directory.exists()
    shutil.rmtree(directory.with_name("unmounted"))
    since = time.monotonic()
    node.start()
    eventually(f"{node.name} waits", lambda: cluster.statuses([node]).get(node.name, {}).get("role") == "joining")
    cluster.run("zraft-cli", "--timeout", "30", "members", "replace", node.name)
    return wait_repaired(cluster, node, since)


def run_cases(make_cluster, cases, roles_that_lose_everything):
    cluster, rng, times = make_cluster(**SETTINGS), Random(1), {}
    cluster.expected_complaints += [" ERROR "]
    with RecordedLoad(cluster.endpoints, clients=2) as load:
        for case in cases:
            times[case], done = damage_and_wait(cluster, case, rng)
            print(f"{times[case]:5.1f} s  {' '.join(case)}: {done}", flush=True)
            load.wait_for(20)
        for role in roles_that_lose_everything:
            node = cluster.leader() if role == "leader" else cluster.followers()[0]
            times["directory", role] = lose_directory_and_replace(cluster, node)
            load.wait_for(20)
    print(load.check(cluster))
    logs = "".join(node.log() for node in cluster.nodes.values())
    assert FROM_PEERS in logs and "a snapshot will replace" in logs
    assert "impossible:" not in logs and "Traceback" not in logs
    slowest = max(times, key=times.get)
    print(f"longest repair: {times[slowest]:.1f} s, for {' '.join(slowest)}")


def test_a_sample_of_damage_is_repaired(make_cluster):
    run_cases(make_cluster, SAMPLE, ["follower"])


@pytest.mark.long
@pytest.mark.timeout(3600)
def test_every_kind_of_damage_to_every_file_is_repaired(make_cluster):
    run_cases(make_cluster, Random(1).sample(MATRIX, len(MATRIX)), ["leader", "follower"])
