"""Health checks and metrics of real nodes, over HTTP."""

import socket
import urllib.error
import urllib.request
from contextlib import ExitStack, closing
from urllib.parse import urlsplit

import pytest

from zraft import Client, ZraftError
from zraft.local.cluster import eventually
from zraft.recipes import Lock, Queue
from zraft.testing import Cluster


def fetch(node, page):
    try:
        with urllib.request.urlopen(f"{node.config['http'].replace('tcp', 'http')}/{page}", timeout=5) as answer:
            return answer.status, answer.read().decode()
    except urllib.error.HTTPError as error:
        return error.code, error.read().decode()


def test_a_node_without_a_quorum_is_live_but_not_ready(cluster):
    with cluster.client() as client:
        client.set("k", "v")
        keys = len(client.range(""))
    survivor, *others = cluster.nodes.values()
    eventually("the node is ready", lambda: fetch(survivor, "readyz") == (200, "ok\n"))
    # A follower learns of the commit only after the client has its response.
    eventually("the node has applied the write", lambda: samples(survivor).get("zraft_keys") == keys)
    for node in others:
        node.kill()
    eventually("the node is not ready", lambda: fetch(survivor, "readyz")[0] == 503, 10)
    assert fetch(survivor, "livez") == (200, "ok\n")
    assert "zraft_has_leader 0" in fetch(survivor, "metrics")[1].splitlines()
    address = ("127.0.0.1", urlsplit(survivor.config["http"]).port)
    with ExitStack() as silent:
        for _ in range(300):
            silent.enter_context(socket.create_connection(address))
        assert fetch(survivor, "livez") == (200, "ok\n"), "idle connections must not block other clients"


def samples(node):
    lines = (line.rpartition(" ") for line in fetch(node, "metrics")[1].splitlines() if not line.startswith("#"))
    return {name: float(value) for name, _, value in lines}


@pytest.fixture
def cluster_with_auth(tmp_path):
    with Cluster(folder=tmp_path / "cluster", auth=True) as cluster:
        cluster.start()
        yield cluster


def test_metrics_reflect_activity(cluster_with_auth):
    cluster = cluster_with_auth
    leader, follower = cluster.leader(), cluster.followers()[0]
    before = samples(leader)
    with (
        Client([leader.endpoint], 0.5) as stranger,
        cluster.client() as client,
        closing(client.watch("other")),
        Lock(client, "lock"),
    ):
        client.set("k", "v")
        with pytest.raises(ZraftError):
            client.transfer_leadership("nobody")
        client.snapshot(leader.endpoint)
        cluster.kill_actor(leader.name, "election_timer")
        names = (
            'zraft_requests_total{kind="write",outcome="ok"}',
            'zraft_request_duration_seconds_count{kind="write"}',
            'zraft_refusals_total{reason="refused"}',
            f'zraft_peer_round_trip_seconds_count{{peer="{follower.name}"}}',
            'zraft_actor_restarts_total{actor="election_timer"}',
            "zraft_fsync_duration_seconds_count",
            "zraft_snapshot_bytes",
            "zraft_keys",
            "zraft_sessions",
            "zraft_leases",
            "zraft_locks",
            "zraft_watches",
        )

        for name in names:
            eventually(f"{name} has grown", lambda name=name: samples(leader).get(name, 0) > before.get(name, 0))

        def stranger_is_counted():  # retried, because the client may disconnect before the node counts it
            with pytest.raises(ZraftError):
                stranger.get("k")
            return samples(leader)['zraft_refusals_total{reason="no_key"}'] > 0

        eventually("the unauthenticated client is counted", stranger_is_counted)
        client.transfer_leadership(follower.name)
        eventually("there is another leader", lambda: samples(leader)["zraft_leader_changes_total"] == 1)
    eventually("the lock is free", lambda: samples(leader)["zraft_locks"] == 0)


@pytest.mark.parametrize(
    ("auth", "settings", "shows_names"),
    [(False, {}, True), (True, {}, False), (True, {"names_in_metrics": True}, True)],
)
def test_authentication_hides_names_unless_a_setting_asks_for_them(tmp_path, auth, settings, shows_names):
    with Cluster(1, folder=tmp_path / "cluster", auth=auth, **settings) as cluster:
        cluster.start()
        node = cluster.leader()
        with cluster.client() as client:
            Queue(client, "inbox/alice").put("hello")
        eventually("the queue is measured", lambda: samples(node).get("zraft_queues") == 1)
        assert ("alice" in fetch(node, "metrics")[1]) == shows_names
