"""Runs a `ClientCore` in virtual time, behind one slow link to three nodes, with a stand-in for TCP's statistics."""

import heapq
import itertools
import json
import random
from math import inf
from typing import NamedTuple

from tests.unit.client.batches import singles
from tests.unit.client.scripted_cluster import CLUSTER, A, B, C, Outcome, ok
from zraft.client.core.core import ClientCore
from zraft.flow.tcp_progress import Progress
from zraft.net.connections import SMALL_BYTES
from zraft.protocol.codec import Op, decode_command, decode_query
from zraft.protocol.kinds import RequestKind
from zraft.protocol.wire.clients import (
    LEADER_ONLY,
    WATCH_MS,
    WHAT_IS_PENDING,
    WHY_NO_LEADER,
    ResponseStatus,
    TermReport,
    cluster_text,
    pack_ids,
    pack_partial,
    pack_responses,
    pack_term_report,
    unpack_requests,
)

NODES = (A, B, C)
HANDSHAKE_ROUND_TRIPS = 3
QUEUE_FRAMES = 64
COMMIT_SECONDS = 0.02
FORWARD_SECONDS = 0.01
LARGE_BYTES = 2_000  # smaller frames fit in a packet or two


class Shape(NamedTuple):
    bytes_per_second: float
    round_trip_seconds: float


class Direction:
    """One direction of the link. `large_bytes` counts the large frames that have entered it."""

    def __init__(self, shape):
        self.large_bytes = 0
        self._shape = shape
        self._free_at = 0.0

    def carry(self, frame, now):
        """Return when the frame's first and last bytes arrive."""
        self.large_bytes += len(frame) if len(frame) > LARGE_BYTES else 0
        begin = max(now, self._free_at)
        self._free_at = begin + len(frame) / self._shape.bytes_per_second
        return begin + self._shape.round_trip_seconds / 2, self._free_at + self._shape.round_trip_seconds / 2


class Connection:
    """`sent` and `received` have the times at which the first and last bytes of each frame arrive."""

    def __init__(self, endpoint, ready_at):
        self.endpoint, self.ready_at = endpoint, ready_at
        self.sent, self.received = [], []
        self.is_frozen = False
        self.held = {}  # the watches and writes in progress, by wire id


class SlowLink:
    """A is the leader. Every key has `value`, and `change` sets it.

    Args:
        endpoints: The client's. At first, only they are `reachable`.
        has_statistics: Whether the kernel reports the progress of a connection.
        has_proxy: Whether a proxy beside the client takes all requests at once.
    """

    def __init__(self, shape, endpoints=NODES, has_statistics=True, has_proxy=False):
        self.core = ClientCore(endpoints, random.Random(1))
        self.shape, self.now = shape, 100.0
        self.up, self.down = Direction(shape), Direction(shape)
        self.cluster, self.revision, self.value = CLUSTER, 1, b""
        self.advertised = NODES
        self.cause = b""  # why there is no leader, if there is none
        self.opened = []
        self.reachable, self._has_statistics = endpoints, has_statistics
        self._has_proxy = has_proxy
        self._connections = {}
        self._events, self._order = [], itertools.count()

    def submit(self, request, timeout=1000.0):
        outcome = Outcome()
        outcome.call = self.core.submit(request, self.now + timeout, outcome)
        return outcome

    def finish(self, *outcomes):
        """Run until these calls have succeeded, and return how long that took."""
        seconds = self.run_until(lambda: all(each.times for each in outcomes))
        assert [each.error for each in outcomes] == [None] * len(outcomes)
        return seconds

    def run(self, seconds):
        end = self.now + seconds
        self._at(end, lambda: None)
        self.run_until(lambda: self.now >= end, seconds + 1)

    def run_until(self, is_done, within=1000.0):
        began = self.now
        self._run_once()
        while not is_done():
            assert self.now < began + within, "it did not happen"
            wakeup = self.core.next_wakeup(self.now)
            assert wakeup is None or wakeup > self.now, "a wakeup that is already due would make the runner spin"
            self.now = min(wakeup or inf, self._events[0][0] if self._events else inf)
            while self._events and self._events[0][0] <= self.now:
                heapq.heappop(self._events)[2]()
            self._run_once()
        return self.now - began

    def _at(self, time, action):
        heapq.heappush(self._events, (time, next(self._order), action))

    # ---- the client's side

    def _run_once(self):
        self.core.tick(self.now)
        for endpoint in self.core.dropped_endpoints():
            self._connections.pop(endpoint, None)
        for outgoing in self.core.frames_to_send(self.now):
            connection = self._connections.get(outgoing.endpoint) or self._open(outgoing.endpoint)
            if self.now < connection.ready_at or sum(end > self.now for _, end in connection.sent) >= QUEUE_FRAMES:
                self.core.on_send_failed(outgoing, self.now)
                continue
            connection.sent.append(self.up.carry(outgoing.frame, self.now))
            self._at(connection.sent[-1][1], lambda to=connection, frame=outgoing.frame: self._on_frame(to, frame))

    def _open(self, endpoint):
        self.opened.append(endpoint)
        works = endpoint in self.reachable
        ready_at = self.now + HANDSHAKE_ROUND_TRIPS * self.shape.round_trip_seconds if works else inf
        return self._connect(endpoint, ready_at)

    def _connect(self, endpoint, ready_at):
        connection = self._connections[endpoint] = Connection(endpoint, ready_at)
        self._at(ready_at, lambda: self._is_open(connection) and self.core.on_writable(endpoint, self.now))
        if self._has_statistics:
            self.core.on_opened(endpoint, lambda: self._progress(connection))
        return connection

    def _is_open(self, connection):
        return self._connections.get(connection.endpoint) is connection

    def _progress(self, connection):
        if not any(end <= self.now for _, end in connection.received):
            return Progress()
        half = self.shape.round_trip_seconds / 2
        is_backlogged = (connection.sent[-1][1] - half - self.now) * self.shape.bytes_per_second >= SMALL_BYTES
        is_backlogged = is_backlogged and not self._has_proxy
        acknowledged = [(begin + half, end + half) for begin, end in connection.sent] if is_backlogged else []
        moved_at = max(min(end, self.now) for begin, end in connection.received + acknowledged if begin <= self.now)
        return Progress(self.now - moved_at, 0.2 + self.shape.round_trip_seconds * (not self._has_proxy), is_backlogged)

    # ---- the nodes' side

    def freeze(self, endpoint):
        """Stop responding on the open connection. A new one works, as behind a load balancer."""
        self._connections[endpoint].is_frozen = True

    def cut(self):
        """Drop all connections, as after an outage. The leader's is the last to come back."""
        for endpoint, connection in self._connections.items():
            ready_at = self.now + self.shape.round_trip_seconds * HANDSHAKE_ROUND_TRIPS + 2 * (endpoint == A)
            self._connect(endpoint, ready_at if connection.ready_at < inf else inf)

    def change(self, value):
        self.revision, self.value = self.revision + 1, value
        for connection in self._connections.values():
            for wire_id, kind in list(connection.held.items()):
                if kind == RequestKind.FEED:
                    body = pack_partial(self.revision - 1, self._changes(self.revision - 1))
                    self._respond(connection, wire_id, body, ResponseStatus.PARTIAL)
                elif kind == RequestKind.WATCH:
                    self._release(connection, wire_id, self._changes(self.revision - 1))

    def _changes(self, since):
        return ok([(b"k", self.value, self.revision, 1, 1)] * (since < self.revision), self.revision)

    def _respond(self, connection, wire_id, body=b"", status=ResponseStatus.OK):
        frame = pack_responses(NODES.index(connection.endpoint) + 1, [(wire_id, int(status), body)])
        connection.received.append(self.down.carry(frame, self.now))
        self._at(
            connection.received[-1][1],
            lambda: self._is_open(connection) and self.core.on_frame(connection.endpoint, frame, self.now),
        )

    def _hold(self, connection, wire_id, kind, seconds, body):
        connection.held[wire_id] = kind
        self._at(self.now + seconds, lambda: self._release(connection, wire_id, body))

    def _release(self, connection, wire_id, body):
        if connection.held.pop(wire_id, None) is not None:
            self._respond(connection, wire_id, body)

    def _on_frame(self, connection, frame):
        if connection.is_frozen:
            return
        is_ours, is_forwarded = True, False
        for request in singles(unpack_requests(frame)):
            wire_id, kind, body = request
            is_for_leader = body == WHAT_IS_PENDING or RequestKind(kind).uses_keys
            if kind == RequestKind.CLUSTER:
                is_ours = body.decode() == cluster_text(self.cluster)
            elif kind == RequestKind.FORWARD:
                is_forwarded = connection.endpoint != A
            elif not is_ours:
                self._respond(connection, wire_id, cluster_text(self.cluster).encode(), ResponseStatus.OTHER_CLUSTER)
            elif self.cause and is_for_leader and kind != RequestKind.READ_HERE:
                self._respond(connection, wire_id, b"", ResponseStatus.NOT_LEADER)
            elif body == WHY_NO_LEADER:
                self._respond(connection, wire_id, self.cause)
            elif not is_for_leader or kind == RequestKind.READ_HERE or connection.endpoint == A:
                self._serve(connection, *request)
            elif is_forwarded:
                self._at(self.now + FORWARD_SECONDS, lambda request=request: self._serve(connection, *request))
            else:
                self._respond(connection, wire_id, A.encode(), ResponseStatus.NOT_LEADER)

    def _serve(self, connection, wire_id, kind, body):
        if kind == RequestKind.TERM:
            self._respond(connection, wire_id, pack_term_report(TermReport(self.cluster, 1, 1)))
        elif kind == RequestKind.ENDPOINTS:
            self._respond(connection, wire_id, json.dumps(self.advertised).encode())
        elif kind == RequestKind.STATUS:
            members = [{"id": node, "role": "voter"} for node in NODES]
            status = {"node": connection.endpoint, "cluster_id": cluster_text(self.cluster), "leader": A}
            self._respond(connection, wire_id, json.dumps({**status, "members": members}).encode())
        elif kind == RequestKind.PING:
            if body != LEADER_ONLY or connection.endpoint == A:
                self._respond(connection, wire_id, pack_ids(list(connection.held)) if body == WHAT_IS_PENDING else body)
        elif kind == RequestKind.WRITE:
            result = 1000 if decode_command(body)[3] == Op.OPEN_SESSION else self.revision
            self._hold(connection, wire_id, kind, COMMIT_SECONDS, ok(result))
        elif type(argument := decode_query(body)[1][0]) is bytes:
            self._respond(connection, wire_id, ok((argument, self.value, 1, 1, 1) if argument else None, self.revision))
        elif argument < self.revision or kind == RequestKind.READ:
            self._respond(connection, wire_id, self._changes(argument))
        else:
            self._hold(connection, wire_id, kind, WATCH_MS / 1000, ok([], argument))
