"""Simulated clients that measure their longest call, and the routes by which they reach a cluster."""

from functools import partial
from itertools import count
from math import inf
from random import Random

from tests.simulation.checking_balancer import CheckingBalancer
from zraft.client import requests
from zraft.client.core.core import ClientCore
from zraft.sim.scheduler import NEVER_US

BALANCER = "tcp://balancer.test:7100"
DEFAULT_TIMEOUT = 5.0
HANDSHAKE_ROUND_TRIPS = 3  # TCP's and ZeroMQ's, without credentials


class Connection:
    """A TCP connection to a node. Frames that arrive after it has been closed are lost."""

    is_idle = True  # it has no effect on the faults of a run

    def __init__(self, client, endpoint, node):
        self.name = f"{client.name}.{next(client.connection_numbers)}"
        self._client, self._endpoint, self.node = client, endpoint, node
        self._process = client.cluster.machines[node].process
        self.is_shut_down = False  # by a load balancer
        self.is_established = not client.round_trip_ms
        if not self.is_established:
            client.later(HANDSHAKE_ROUND_TRIPS * client.round_trip_ms, self._establish)
        client.cluster.operators[self.name] = self

    @property
    def is_open(self):
        return self._client.cluster.machines[self.node].process is self._process and not self.is_shut_down

    def send(self, frame):
        if self.is_established:
            self._client.later(self._client.round_trip_ms // 2, self._arrive_at_node, frame)
        return self.is_established

    def take(self, node, frame):
        if not self.is_shut_down:
            self._client.later(self._client.round_trip_ms // 2, self._arrive_at_client, frame)

    @property
    def _is_current(self):
        return self._client.connections.get(self._endpoint) is self

    def _establish(self):
        self.is_established = True
        if self._is_current:
            self._client.on_writable(self._endpoint)

    def _arrive_at_node(self, frame):
        if self.is_open:
            self._client.cluster.network.send_client(self.name, self.node, frame, is_response=False)

    def _arrive_at_client(self, frame):
        if self._is_current:
            self._client.take(self._endpoint, frame)


class Rotation:
    """Connects to the next node that is running, like a load balancer without health checks that has one client."""

    def __init__(self, cluster, nodes):
        self._machines, self._nodes = cluster.machines, list(nodes)

    def connect(self, new_connection):
        for node in list(self._nodes):
            self._nodes.append(self._nodes.pop(0))
            if self._machines[node].process is not None:
                return new_connection(node)
        return None


class TimedClient:
    """A client that repeats a call after each `timeout`, and measures the time until it succeeds.

    For each endpoint that works, `backends` has the nodes of its `Rotation`, or a `CheckingBalancer`.
    """

    def __init__(self, cluster, name, backends, timeout=inf, round_trip_ms=0):
        self.cluster, self.name, self.round_trip_ms = cluster, name, round_trip_ms
        self.connections, self.connection_numbers = {}, count()
        self.started = {}
        """When each unfinished call began."""
        self.durations, self.errors = [], []
        self._backends = {
            endpoint: each if isinstance(each, CheckingBalancer) else Rotation(cluster, each)
            for endpoint, each in backends.items()
        }
        self._timeout = timeout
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
        self._call(request, lambda: self.later(pause_ms, self.repeat, request, pause_ms))

    def call_every(self, request, interval_ms):
        """Call at a fixed rate, like a server with many users, so that some call is always pending during a fault."""
        self._call(request, lambda: None)
        self.later(interval_ms, self.call_every, request, interval_ms)

    def load(self, request, interval_ms):
        """Like `call_every`, but these calls are neither timed nor repeated."""
        self._core.submit(request, self.now + DEFAULT_TIMEOUT, lambda *_: None)
        self._run()
        self.later(interval_ms, self.load, request, interval_ms)

    def watch(self, key):
        """Keep watching a key. These long polls are not timed. If it has ever changed, each one responds at once."""
        self._core.submit(requests.watch(0, key, key + b"\0"), inf, lambda *_: self.later(10, self.watch, key))
        self._run()

    def on_writable(self, endpoint):
        if self._core.is_blocked(endpoint):
            self._core.on_writable(endpoint, self.now)
            self._run()

    def take(self, endpoint, frame):
        self._core.on_frame(endpoint, frame, self.now)
        self._run()

    def later(self, delay_ms, *action):
        self.cluster.scheduler.at(self.cluster.scheduler.now_us + 1000 * delay_ms, *action)

    def _call(self, request, then):
        def attempt():
            self._core.submit(request, self.now + self._timeout, on_done)
            self._run()

        def on_done(value, error):
            if error is not None and "timed out" in str(error):
                return self.later(0, attempt)
            self.durations.append(self.now - self.started.pop(on_done))
            if error is not None:
                self.errors.append(error)
            then()

        self.started[on_done] = self.now
        attempt()

    def _connection(self, endpoint):
        """Return the connection to an endpoint, or None. Like ZeroMQ, this reconnects without telling the core."""
        if endpoint in self.connections and self.connections[endpoint].is_open:
            return self.connections[endpoint]
        backend = self._backends.get(endpoint)
        if connection := backend and backend.connect(partial(Connection, self, endpoint)):
            self.connections[endpoint] = connection
        return connection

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


def direct(cluster, leader, followers):
    """The client reaches every node."""
    return [{cluster.shared.endpoint_of[node]: [node] for node in (*followers, leader)}]


def forwarded(cluster, leader, followers):
    """Each client reaches one follower, so that one of them still needs forwarding after an election."""
    return [{cluster.shared.endpoint_of[node]: [node]} for node in followers]


def balanced(cluster, leader, followers):
    """The clients reach only a load balancer, which has connected one to the leader, and one to a follower."""
    return [{BALANCER: [leader, *followers]}, {BALANCER: [*followers, leader]}]


def checked(cluster, leader, followers):
    """The clients share one load balancer with health checks."""
    return [{BALANCER: CheckingBalancer(cluster)}] * 3


ROUTES = {"direct": direct, "forwarded": forwarded, "load balancer": balanced, "health checks": checked}
"""Each function returns the `backends` of the clients that use this route."""
