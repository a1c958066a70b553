"""Simulated clients that measure their longest call, and the routes by which they reach a cluster."""

from itertools import count
from math import inf
from random import Random

from zraft.client import requests
from zraft.client.core.core import ClientCore
from zraft.sim.scheduler import NEVER_US

BALANCER = "tcp://balancer.test:7100"


class Connection:
    """A TCP connection to a node. Frames that arrive after it has been closed are lost."""

    is_idle = True  # it has no effect on the faults of a run

    def __init__(self, client, endpoint, node):
        self.name = f"{client.name}.{next(client.connection_numbers)}"
        self._client, self._endpoint, self._node = client, endpoint, node
        self._process = client.cluster.machines[node].process
        client.cluster.operators[self.name] = self

    @property
    def is_open(self):
        return self._client.cluster.machines[self._node].process is self._process

    def send(self, frame):
        return self._client.cluster.network.send_client(self.name, self._node, frame, is_response=False)

    def take(self, node, frame):
        if self._client.connections.get(self._endpoint) is self:
            self._client.take(self._endpoint, frame)


class TimedClient:
    """A client whose calls have no timeout.

    `backends` has the nodes behind each endpoint that works. Each new connection goes to the next one that is running,
    as with a load balancer that checks only whether it can connect.
    """

    def __init__(self, cluster, name, backends):
        self.cluster, self.name = cluster, name
        self.connections, self.connection_numbers = {}, count()
        self.started = {}
        """When each unfinished call began."""
        self.durations, self.errors = [], []
        self._backends = {endpoint: list(nodes) for endpoint, nodes in backends.items()}
        self._core = ClientCore(list(backends), Random(name))
        self._wakeup_us = NEVER_US

    @property
    def now(self):
        return self.cluster.scheduler.now_us / 1_000_000

    @property
    def longest(self):
        return max([*self.durations, *(self.now - began for began in self.started.values())])

    def repeat(self, request, pause_ms):
        """Make one call after the other."""
        self._call(request, lambda: self._later(pause_ms, self.repeat, request, pause_ms))

    def call_every(self, request, interval_ms):
        """Call at a fixed rate, like a server with many users, so that some call is always pending during a fault."""
        self._call(request, lambda: None)
        self._later(interval_ms, self.call_every, request, interval_ms)

    def watch(self, since):
        """Keep watching a key that never changes. These long polls are not timed."""
        self._core.submit(
            requests.watch(since, b"quiet", b"quiet\0"), inf, lambda *_: self._later(0, self.watch, since)
        )
        self._run()

    def take(self, endpoint, frame):
        self._core.on_frame(endpoint, frame, self.now)
        self._run()

    def _later(self, delay_ms, *action):
        self.cluster.scheduler.at(self.cluster.scheduler.now_us + 1000 * delay_ms, *action)

    def _call(self, request, then):
        def on_done(value, error):
            self.durations.append(self.now - self.started.pop(on_done))
            if error is not None:
                self.errors.append(error)
            then()

        self.started[on_done] = self.now
        self._core.submit(request, inf, on_done)
        self._run()

    def _connection(self, endpoint):
        """Return the connection to an endpoint, or None. Like ZeroMQ, this reconnects without telling the core."""
        if endpoint in self.connections and self.connections[endpoint].is_open:
            return self.connections[endpoint]
        nodes = self._backends.get(endpoint, [])
        for node in list(nodes):
            nodes.append(nodes.pop(0))
            if self.cluster.machines[node].process is not None:
                self.connections[endpoint] = Connection(self, endpoint, node)
                return self.connections[endpoint]
        return None

    def _run(self):
        core, now = self._core, self.now
        core.tick(now)
        for endpoint in core.dropped_endpoints():
            self.connections.pop(endpoint, None)
        for outgoing in core.frames_to_send(now):
            connection = self._connection(outgoing.endpoint)
            if connection is None or not connection.send(outgoing.frame):
                core.on_send_failed(outgoing, now)
        wakeup = core.next_wakeup(now)
        wakeup_us = NEVER_US if wakeup is None else int(max(wakeup, now + 0.001) * 1_000_000) + 1
        if wakeup_us < self._wakeup_us:
            self._wakeup_us = wakeup_us
            self.cluster.scheduler.at(wakeup_us, self._wake)

    def _wake(self):
        if self._wakeup_us == self.cluster.scheduler.now_us:  # otherwise an earlier wakeup has superseded this one
            self._wakeup_us = NEVER_US
            self._run()


def direct(endpoint_of, leader, followers):
    """The client reaches every node."""
    return [{endpoint_of[node]: [node] for node in (*followers, leader)}]


def forwarded(endpoint_of, leader, followers):
    """Each client reaches one follower, so that one of them still needs forwarding after an election."""
    return [{endpoint_of[node]: [node]} for node in followers]


def balanced(endpoint_of, leader, followers):
    """The clients reach only a load balancer, which has connected one to the leader, and one to a follower."""
    return [{BALANCER: [leader, *followers]}, {BALANCER: [*followers, leader]}]


ROUTES = {"direct": direct, "forwarded": forwarded, "load balancer": balanced}
"""Each function returns the `backends` of the clients that use this route."""
