"""Applications whose only route to the cluster is HAProxy."""

import socket
import time
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack

import pytest

from tests.cluster.haproxy import balanced_cluster, balancer_for
from zraft.local.cluster import eventually
from zraft.local.ports import HOST
from zraft.recipes import Lock, Queue

DEFAULT_TTL = 10
ADVISED_TTL = 12
"""What the deployment guide requires of clients that share a load balancer."""


def node_of(client):
    return eventually("a node responds", lambda: client.status(timeout=30)[0]["node"], 30)


def client_at(node, balancer):
    """Return a client that the balancer has connected to this node."""

    def connect():
        with ExitStack() as rejected:
            client = rejected.enter_context(balancer.client())
            if node_of(client) != node:
                return None
            rejected.pop_all()
            return client

    # A node that was frozen is used again only after its next health check.
    return eventually(f"HAProxy sends a client to {node}", connect, 30)


def is_closed(connection):
    try:
        while connection.recv(1024):
            pass
    except BlockingIOError:
        return False
    except ConnectionResetError:
        pass
    return True


def seconds_until_closed(port):
    start = time.monotonic()
    with socket.create_connection((HOST, port), timeout=30) as connection:
        assert is_closed(connection)
    return time.monotonic() - start


def test_the_shipped_configuration_as_one_node_after_another_fails(tmp_path):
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

        nodes[survivor].kill()
        eventually("no node is running", lambda: "backend 'running' has no server" in balancer.log_path.read_text())
        assert seconds_until_closed(balancer.port) > 0.9, "or else clients would reconnect in a tight loop"


class Application:
    """A client that holds a lock and a queue item, watches a key, and waits for the next item."""

    def __init__(self, balancer, node, name, ttl, exits):
        self.name = name
        self.threads = exits.enter_context(ThreadPoolExecutor(1))
        self.client = exits.enter_context(client_at(node, balancer))
        self.lock = exits.enter_context(Lock(self.client, f"locks/{name}", ttl=ttl))
        self.watch = self.client.watch(f"news/{name}", since=self.client.revision())
        self.queue = Queue(self.client, f"queues/{name}", ttl=ttl)
        self.queue.put("first")
        self.item = self.queue.take(30)

    def wait_for_item(self):
        self.next_item = self.threads.submit(self.queue.take, 60)

    def check(self, producer, value):
        assert not self.lock.lost, self.lock.lost_reason
        producer.set(f"news/{self.name}", value)
        Queue(producer, f"queues/{self.name}").put(value)
        assert self.watch.next(30).value == value
        assert [holder.token for holder in self.lock.holders()] == [self.lock.token]
        assert self.item.done(), "the worker has kept its claim"
        self.item = self.next_item.result()
        assert self.item.value == value


def freeze_each_node(balancer, balancer_for_client, ttl, exits):
    """Freeze one node after another for longer than the TTL. Each first gets two new applications, which then stay."""
    applications = []
    for name, node in balancer.cluster.nodes.items():
        for _ in range(2):
            applications.append(Application(balancer_for_client(), name, len(applications), ttl, exits))
        for application in applications:
            application.wait_for_item()
        node.pause()
        time.sleep(ttl + 2)
        with balancer.client() as producer:
            for application in applications:
                application.check(producer, name.encode())
        node.resume()


@pytest.mark.exclusive
def test_locks_watches_and_workers_survive_each_freeze_behind_the_shipped_configuration(tmp_path):
    with balanced_cluster(tmp_path) as balancer, ExitStack() as exits:
        freeze_each_node(balancer, lambda: balancer, ADVISED_TTL, exits)


@pytest.mark.long
@pytest.mark.exclusive
def test_locks_watches_and_workers_leave_each_frozen_node_by_themselves(tmp_path):
    """The bound for this holds only if the next connection goes to another node, so no two clients share a balancer."""

    def new_balancer():
        return exits.enter_context(balancer_for(balancer.cluster, closes_sessions=False))

    with balanced_cluster(tmp_path) as balancer, ExitStack() as exits:
        freeze_each_node(balancer, new_balancer, DEFAULT_TTL, exits)
