"""Nodes, and actors in them, are killed under writes. No acknowledged write is lost, and none is applied twice."""

import asyncio
import shutil
import socket
import time
from pathlib import Path

import pytest

from tests.cluster.cluster import ACTORS, HOST, eventually
from tests.cluster.probe import fill
from tests.cluster.recorded_load import RecordedLoad
from tests.patience import essential_but_timed
from tests.wording import mentions
from zraft import AsyncClient, Client


@essential_but_timed(2.0)
def test_a_killed_leader_is_replaced_and_rejoins(cluster, limit):
    with RecordedLoad(cluster.endpoints) as load:
        old, killed = cluster.leader(), time.monotonic()
        old.kill()
        assert cluster.leader() is not old
        load.wait_for(100)
        assert load.longest_gap_seconds(killed) < limit
        old.start()
        cluster.wait_following(old)
    load.check(cluster)


def test_a_follower_crash_does_not_interrupt_service(cluster):
    with RecordedLoad(cluster.endpoints) as load:
        leader, follower = cluster.leader(), cluster.followers()[0]
        term = leader.status()["term"]
        follower.kill()
        load.wait_for(100)
        follower.start()
        cluster.wait_following(follower)
    assert cluster.leader() is leader and leader.status()["term"] == term, "the restart caused an election"
    assert load.unknown == 0, load.summary()
    load.check(cluster)


def test_all_nodes_are_killed_during_writes(cluster):
    with RecordedLoad(cluster.endpoints) as load:
        for _ in range(2):
            load.wait_for(100)
            for node in cluster.nodes.values():
                node.kill()
            for node in cluster.nodes.values():
                node.start()
        load.wait_for(100)
    load.check(cluster)


def test_a_node_that_missed_many_entries_catches_up(cluster):
    away = cluster.followers()[0]
    away.kill()
    fill(cluster.endpoints, 6000)
    away.start()
    started = time.monotonic()
    reports = cluster.wait_converged()
    took_seconds = time.monotonic() - started
    assert reports[away.name]["revision"] >= 6000
    assert took_seconds < 10.0, f"{took_seconds:.1f} s"


def test_a_follower_with_a_rolled_back_data_directory_is_repaired(make_cluster):
    """Restoring a VM snapshot has this effect. Only the leader that has its acknowledgments can tell."""
    cluster = make_cluster(election_timeout_ms=[1000, 2000])
    node = cluster.followers()[0]
    data_dir = Path(node.config["data_dir"])
    older = data_dir.with_name("older")
    cluster.expected_complaints.append("its log ends with entry")
    with Client(cluster.endpoints) as client:
        client.set("before", "")
        node.kill()
        shutil.copytree(data_dir, older)
        node.start()
        cluster.wait_following(node)
        for number in range(20):
            client.set(f"after/{number}", "")
        cluster.wait_converged()
        node.kill()
        shutil.rmtree(data_dir)
        older.rename(data_dir)
        node.start()
        client.set("then", "")
        cluster.wait_repaired(node)
    assert mentions(node.status()["last_damage"], "its log ends with entry ... older copy")
    assert list((data_dir / "damaged").glob("*.wal"))


def test_many_small_entries_are_replayed_after_a_restart_and_an_applier_crash(make_cluster):
    """One disk read returns more small entries than fit in a message."""
    cluster = make_cluster(1)
    node = cluster.nodes["n1"]
    count = 30_000

    async def write():
        async with AsyncClient(node.endpoint, timeout=60.0) as client:
            for first in range(0, count, 2_000):
                await asyncio.gather(*(client.set(b"%d" % (first % 7), b"") for _ in range(2_000)))

    asyncio.run(write())
    node.stop()
    node.start()
    cluster.leader()
    before = cluster.wait_converged()["n1"]
    assert before["revision"] == count
    node.kill_actor("applier")
    eventually("the applier has restarted", lambda: node.incarnations()["applier"] == 2)
    eventually("the state is back", lambda: node.status()["state_hash"] == before["state_hash"])


# ---- actors


def set_by_line(node):
    """Write through the JSON lines port and return whether it succeeded. A gateway crash closes the connection."""
    try:
        with socket.create_connection((HOST, node.json_port), timeout=10) as connection:
            connection.sendall(b'{"op":"set","key":"k","value":"v"}\n')
            return b'"ok": true' in connection.recv(1000)
    except ConnectionError:
        return False


def test_json_clients_are_served_after_a_gateway_crash(cluster):
    node = cluster.followers()[0]
    for boundary in range(8):
        assert set_by_line(node)
        before = node.incarnations()["json_gateway"]
        node.kill_actor("json_gateway", boundary)
        answers = [set_by_line(node) for _ in range(6)]
        eventually("it has restarted", lambda before=before: node.incarnations()["json_gateway"] == before + 1, 5.0)
        assert any(answers) and set_by_line(node)


@pytest.mark.essential
def test_a_node_survives_a_crash_of_all_its_actors(cluster):
    with RecordedLoad(cluster.endpoints) as load:
        for node in cluster.nodes.values():
            before = node.incarnations()
            for actor in ACTORS:
                node.kill_actor(actor)
            after = {actor: incarnation + 1 for actor, incarnation in before.items()}
            eventually("all have restarted", lambda node=node, after=after: node.incarnations() == after)
            load.wait_for(50)
    load.check(cluster)
