"""Applications whose only route to the cluster is HAProxy."""

import socket
from contextlib import ExitStack

from tests.cluster.haproxy import balanced_cluster
from zraft.local.cluster import eventually
from zraft.local.ports import HOST


def node_of(client):
    return eventually("a node responds", lambda: client.status(timeout=30)[0]["node"], 30)


def is_closed(connection):
    try:
        while connection.recv(1024):
            pass
    except BlockingIOError:
        return False
    except ConnectionResetError:
        pass
    return True


def test_the_shipped_configuration_drops_a_frozen_node_and_works_without_a_quorum(tmp_path):
    with balanced_cluster(tmp_path) as balancer, ExitStack() as exits:
        nodes = balancer.cluster.nodes
        with balancer.client() as client:
            client.set("k", "v")
            survivor = node_of(client)
            eventually("its node has the key", lambda: client.get("k", stale=True))
        # Plain connections, which unlike a client would never leave a node by themselves.
        connections = [exits.enter_context(socket.create_connection((HOST, balancer.port))) for _ in range(6)]
        for connection in connections:
            assert connection.recv(1), "a node sends its greeting"
            connection.setblocking(False)
        for name in nodes.keys() - {survivor}:
            nodes[name].pause()
        eventually("no node is ready, so all connections are closed", lambda: all(map(is_closed, connections)), 25)
        with balancer.client() as client:
            assert client.get("k", stale=True) == b"v"
            assert node_of(client) == survivor
