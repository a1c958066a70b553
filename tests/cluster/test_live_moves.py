"""Members change their addresses or directories, mostly while the others run with outdated configuration files."""

import shutil
import subprocess
import sys

import pytest

from tests.cluster.cluster import eventually
from tests.cluster.recorded_load import RecordedLoad
from tests.cluster.runbooks import manual
from tests.patience import PATIENT_SECONDS
from zraft import InvalidRequest
from zraft.local.ports import PortReservation
from zraft.testing import Cluster

SETTINGS = {"election_timeout_ms": [1000, 2000], "heartbeat_ms": 100, "snapshot": {"entries": 40, "keep": 5}}


@pytest.fixture
def address():
    ports = PortReservation()
    yield lambda: f"tcp://127.0.0.1:{ports.take()}"
    ports.close()


def forget_endpoints(cluster):
    if cluster._client is not None:  # it knows only the old endpoints
        cluster._client.close()
        cluster._client = None


def start_elsewhere(cluster, name, address, **settings):
    """Start a node at new addresses. Only its own configuration knows them."""
    config = cluster.nodes[name].config
    members = {**config["cluster"], name: {"client": address(), "peer": address()}}
    node = cluster.nodes[name] = cluster.make_node({**config, "cluster": members, **settings})
    forget_endpoints(cluster)
    node.start()
    eventually(f"{name} is running", lambda: cluster.statuses([node]).get(name, {}).get("members") is not None)
    return node


def test_every_member_moves_and_running_clients_follow(make_cluster, address):
    cluster = make_cluster(**SETTINGS)
    cluster.expected_complaints += ["which overrides", "unreachable", "no leader", "no quorum"]
    with RecordedLoad(cluster.endpoints, clients=2) as load:
        for name in [cluster.leader().name, *(node.name for node in cluster.followers())]:
            cluster.run("zraft-cli", "health", "--can-stop", name)
            cluster.nodes[name].stop()
            node = start_elsewhere(cluster, name, address)
            cluster.run("zraft-cli", "members", "move", name, "--peer", node.peer, "--client", node.endpoint)
            cluster.run("zraft-cli", "--timeout", "20", "leader", "transfer", name)
            load.wait_for(100)
            cluster.run("zraft-cli", "health")
    load.check(cluster)

    assert all(status["compacted_index"] > 1 for status in cluster.statuses().values())
    for node in cluster.nodes.values():
        node.kill()
    cluster.start()
    cluster.wait_converged()


@pytest.mark.long
def test_a_member_that_lost_the_entry_of_a_move_is_repaired_by_the_moved_leader(make_cluster, address):
    cluster = make_cluster(election_timeout_ms=[2000, 4000])
    cluster.expected_complaints += ["the file is missing"]
    moving, damaged = cluster.followers()
    with cluster.client(30) as client:
        client.set("k", "before")
        cluster.wait_converged()
        client.snapshot(damaged.endpoint)  # it names the old address
    moving.stop()
    moved = start_elsewhere(cluster, moving.name, address)
    cluster.run("zraft-cli", "members", "move", moved.name, "--peer", moved.peer, "--client", moved.endpoint)
    cluster.run("zraft-cli", "--timeout", "20", "leader", "transfer", moved.name)
    damaged.kill()
    max((cluster.folder / damaged.name).glob("*.wal")).unlink()
    damaged.start()
    cluster.wait_repaired(damaged)
    assert cluster.leader() is moved


def test_a_member_that_missed_a_move_forms_a_quorum_with_the_moved_one(address):
    """It has to send its vote and its acknowledgments to an address that neither its file nor its log has."""
    with Cluster(auth=True, **SETTINGS) as cluster, cluster.client(30) as client:
        cluster.start()
        leader, (moving, absent) = cluster.leader(), cluster.followers()
        moving.stop()
        moved = start_elsewhere(cluster, moving.name, address)
        client.set("k", "before")
        cluster.one_way(leader.name, absent.name)
        client.move_member(moved.name, moved.peer, moved.endpoint)
        absent.kill()
        for number in range(150):  # the entry of the move is compacted
            client.set("k", str(number))
        leader.kill()
        absent.start()
        client.set("k", "after")
        assert cluster.leader() is moved
        assert moved.peer in [member["peer"] for member in cluster.statuses()[absent.name]["members"]]


def test_the_only_member_moves(make_cluster, address):
    cluster = make_cluster(1, **SETTINGS)
    cluster.expected_complaints.append("which overrides")
    cluster.nodes["n1"].stop()
    node = start_elsewhere(cluster, "n1", address)
    cluster.run("zraft-cli", "--timeout", "20", "members", "move", "n1", "--peer", node.peer, "--client", node.endpoint)


def move_at_once(cluster, moved):
    """Follow "Move all nodes at once" in the manual. `moved` has the new addresses of the members that move."""
    members = cluster.nodes["n1"].config["cluster"] | moved
    with cluster.client(PATIENT_SECONDS) as client:
        client.set_json("k", members)
    for name, node in cluster.nodes.items():
        node.stop()
        cluster.nodes[name] = cluster.make_node(node.config | {"cluster": members})
    forget_endpoints(cluster)
    cluster.start()

    with cluster.client(PATIENT_SECONDS) as client:
        assert client.get_json("k") == members
    before = cluster.wait_converged(PATIENT_SECONDS)["n1"]["members_index"]
    for name, new in moved.items():
        addresses = "--peer", new["peer"], "--client", new["client"]
        cluster.run("zraft-cli", "--timeout", str(PATIENT_SECONDS), "members", "move", name, *addresses)
    assert cluster.leader().status()["members_index"] > before  # the addresses are in the log, not only in the files


@pytest.mark.parametrize(("size", "moving"), [(3, ["n1", "n2", "n3"]), (2, ["n2"])], ids=["all", "one of two"])
def test_members_move_while_all_are_stopped(make_cluster, address, size, moving):
    cluster = make_cluster(size, **SETTINGS)
    move_at_once(cluster, {name: {"client": address(), "peer": address()} for name in moving})


@pytest.mark.long
def test_members_swap_their_addresses_and_swap_them_back(make_cluster, address):
    """The second swap uses only former addresses, which a node ignores in its file until a probe confirms them."""
    cluster = make_cluster(**SETTINGS)
    unused = {name: {"client": address(), "peer": address()} for name in ("n1", "n2")}
    for _ in range(2):
        members = cluster.nodes["n1"].config["cluster"]
        move_at_once(cluster, unused)
        move_at_once(cluster, {"n1": members["n2"], "n2": members["n1"]})
        cluster.wait_converged(PATIENT_SECONDS)
        cluster.run("zraft-cli", "health")


@pytest.mark.skipif(sys.platform != "linux" or not shutil.which("flock"), reason="requires Linux and flock")
def test_the_data_directory_moves_despite_mistakes(make_cluster):
    """A single node has no peer that could repair it, or keep it from bootstrapping an empty cluster."""
    cluster = make_cluster(1, **SETTINGS)
    config = cluster.nodes["n1"].config | {"join": True}
    [block] = manual.blocks("Move the data directory")
    script = block.replace("/var/lib/zraft", "n1").replace("/srv/zraft", "new")

    def copies():
        return subprocess.run(["sh", "-c", script], cwd=cluster.folder).returncode == 0

    def start_in(directory):
        node = cluster.nodes["n1"] = cluster.make_node(config | {"data_dir": directory})
        node.start()
        return node

    with cluster.client(PATIENT_SECONDS) as client:
        client.set("k", "before")
    assert not copies()  # the node still runs
    cluster.nodes["n1"].stop()
    assert copies()

    mistaken = start_in("n1")
    eventually("the node has no members", lambda: mistaken.status().get("members") == [], PATIENT_SECONDS)
    mistaken.stop()
    assert not copies()  # it would overwrite the data with the files of an empty node

    start_in("new")
    with cluster.client(PATIENT_SECONDS) as client:
        assert client.get("k") == b"before"
        client.set("k", "after")


def test_a_copy_of_a_running_member_is_refused(address, tmp_path):
    with Cluster(**SETTINGS) as cluster, cluster.client(30) as client:
        cluster.start()
        original = cluster.followers()[0]
        cluster.wait_converged()
        shutil.copytree(original.config["data_dir"], tmp_path / "copy")
        try:
            ports = {"json": address(), "http": address()}
            copy = start_elsewhere(cluster, original.name, address, data_dir=str(tmp_path / "copy"), **ports)
            with pytest.raises(InvalidRequest, match=f"still running at {original.peer}"):
                client.move_member(copy.name, copy.peer, copy.endpoint)
        finally:
            original.kill()


def test_a_replacement_reuses_a_name_at_a_new_address(make_cluster):
    cluster = make_cluster(**SETTINGS)
    cluster.expected_complaints += ["unreachable", "waiting to be added"]
    dead, other = cluster.followers()
    dead.kill()
    cluster.run("zraft-cli", "members", "remove", dead.name)
    shutil.rmtree(cluster.nodes.pop(dead.name).config["data_dir"])
    node = cluster.start_joining(dead.name)
    cluster.run("zraft-cli", "members", "add", node.name, "--peer", node.peer, "--client", node.endpoint)
    cluster.run("zraft-cli", "leader", "transfer", other.name)
    with cluster.client(20) as client:
        client.set("k", "v")
    cluster.wait_converged()
