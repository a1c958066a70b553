"""A model of deploy/haproxy.cfg, which sends its health checks to the real monitor actors of simulated nodes."""

from functools import partial
from itertools import count
from random import Random
from unittest import mock

from zraft.actors.assembly import actor_specs
from zraft.sim.slot import SimPort

INTERVAL_US = 1_000_000  # from the end of one check to the start of the next
TIMEOUT_US = 2_000_000
FALL = 2  # a node is down after this many failed checks in a row, and up after one success


class HttpPort(SimPort):
    """A connection is a function that receives the response."""

    is_paused = False

    def __init__(self):
        super().__init__(lambda connection, response: connection(response), 100)
        self.drop_all = self.resume = self.finish = lambda *_: None


def with_monitors():
    """Give the nodes that start in this context an `http` port."""
    return mock.patch(
        "zraft.sim.cluster.actor_specs", lambda parts: actor_specs(parts._replace(http={"http": HttpPort()}))
    )


class Backend:
    """The nodes that pass the check of one path. When a node goes down, its connections are closed."""

    def __init__(self, cluster, path):
        self._cluster, self._path = cluster, path
        self._failures = dict.fromkeys(cluster.machines, 0)
        self._connections = []
        self._choices = count()
        for node in cluster.machines:
            self._later(Random(f"{cluster.shared.seed} {node} {path}").randrange(INTERVAL_US), self._check, node)

    def connect(self, new_connection):
        machines = self._cluster.machines
        nodes = [node for node, failures in self._failures.items() if failures < FALL and machines[node].process]
        if not nodes:
            return None
        self._connections.append(new_connection(nodes[next(self._choices) % len(nodes)]))
        return self._connections[-1]

    def _later(self, delay_us, *action):
        self._cluster.scheduler.at(self._cluster.scheduler.now_us + delay_us, *action)

    def _check(self, node):
        respond = partial(self._on_response, node, count())
        self._cluster.network.deliver(node, "monitor", "http", (respond, f"GET {self._path} HTTP/1.0\n\n".encode()))
        self._later(TIMEOUT_US, respond, b"")

    def _on_response(self, node, responses, response):
        if next(responses):  # the check has already ended
            return
        self._failures[node] = 0 if response.startswith(b"HTTP/1.1 200") else self._failures[node] + 1
        if self._failures[node] == FALL:
            for connection in self._connections:
                connection.is_shut_down |= connection.node == node
        self._later(INTERVAL_US, self._check, node)


class CheckingBalancer:
    """All clients share it. It chooses the ready nodes in turn or, if there is none, those that are running."""

    def __init__(self, cluster):
        self._ready, self._running = Backend(cluster, "/readyz"), Backend(cluster, "/livez")

    def connect(self, new_connection):
        return self._ready.connect(new_connection) or self._running.connect(new_connection)
