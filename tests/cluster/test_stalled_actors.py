"""Actors that hang in real nodes. tests/unit/actors/consensus/test_stalls.py checks the timing, in virtual time."""

import time

import pytest

from tests.cluster.cluster import eventually
from tests.cluster.recorded_load import RecordedLoad
from zraft import Client
from zraft.diagnosis import ClusterView, diagnose
from zraft.testing import Cluster


def troubles(cluster):
    with cluster.client() as client:
        return "\n".join(map(str, diagnose(ClusterView(client.status()))))


@pytest.mark.sample(2)
@pytest.mark.parametrize("actor", ["applier", "frontend", "transport", "log_writer", "election_timer", "consensus"])
def test_a_stalled_leader_is_reported_and_replaced(cluster, actor):
    with RecordedLoad(cluster.endpoints) as load:
        leader = cluster.leader()
        seconds = "12" if actor == "frontend" else "600"  # `heal` cannot reach a stalled frontend
        cluster.run("zraft-chaos", "stall-actor", leader.name, actor, "--for", seconds)
        eventually("health names the actor", lambda: f"{leader.name} has a stalled {actor}" in troubles(cluster))
        assert f"{actor} is stalled" in leader.log()
        load.wait_for(50)
        assert cluster.leader() is not leader
        cluster.heal()
        eventually("the node is healthy", lambda: not troubles(cluster))
    load.check(cluster)
    assert cluster.statuses()[leader.name]["actors"][actor]["incarnation"] == 1


@pytest.mark.parametrize("nodes", [["n2"], []], ids=["one", "all"])
def test_a_stall_can_be_healed_before_it_is_detected(cluster, nodes):
    cluster.stall_actor("n2", "election_timer", 600)
    assert cluster.run("zraft-chaos", "heal", *nodes).stdout == "healed n2\n"
    assert not cluster.statuses()["n2"]["faults"]


def test_no_second_log_writer_starts_beside_a_stalled_one(make_cluster):
    cluster = make_cluster(1)

    def log_writer():
        return cluster.statuses()["n1"]["actors"]["log_writer"]

    cluster.stall_actor("n1", "log_writer", 600)
    cluster.kill_actor("n1", "log_writer")
    eventually("the stall is detected", lambda: log_writer()["stalled"])
    assert log_writer()["incarnation"] == 1
    assert log_writer()["queue"] > 0
    assert "log_writer" in cluster.run("zraft-chaos", "faults").stdout
    cluster.run("zraft-chaos", "heal")
    eventually("the kill takes effect", lambda: log_writer()["incarnation"] == 2)


def test_a_clean_stop_waits_until_a_busy_log_writer_has_stored_the_commit_hint(cluster):
    leader = cluster.leader()
    follower = next(node for node in cluster.nodes.values() if node is not leader)
    with cluster.client() as client, Client(follower.endpoint, 60) as reader:
        for color in ("red", "green"):  # the second hint is not due yet when the stall begins
            client.set("color", color)
            while reader.get_text("color", stale=True) != color:
                pass
    cluster.stall_actor(follower, "log_writer", 0.3)
    assert follower.stop() == 0
    for node in cluster.nodes.values():
        if node.is_running:
            node.kill()
    follower.start()
    with Client(follower.endpoint, 60) as reader:
        assert reader.get_text("color", stale=True) == "green"


def test_a_paused_process_is_not_stalled(make_cluster):
    cluster = make_cluster(1)
    cluster.pause("n1")
    time.sleep(5)
    cluster.resume("n1")
    time.sleep(1)
    assert "stalled" not in cluster.leader().log()


def test_new_clients_are_served_while_the_authenticator_of_the_leader_is_stalled():
    with Cluster(auth=True) as cluster:
        cluster.start()
        cluster.stall_actor(cluster.wait_for_leader(), "authenticator", 600)
        with cluster.client(20) as client:
            client.set("k", "v")
            assert client.get("k") == b"v"
