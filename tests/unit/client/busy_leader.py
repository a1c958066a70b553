"""Runs clients in virtual time against a leader that is short of CPU time, and two idle followers."""

from collections import Counter
from math import inf

from tests.unit.client.batches import singles
from tests.unit.client.queueing_node import QueueingNode
from tests.unit.client.scripted_cluster import A, B, C, ok
from zraft.client import requests
from zraft.protocol.kinds import RequestKind
from zraft.protocol.wire.clients import LEADER_ONLY, unpack_requests

NEVER = 1e9


class BusyLeader(QueueingNode):
    """A handles its frames in order, each in `1 / capacity` seconds. So a ping costs as much as a call.

    Attributes:
        frames: The frames that A has received.
        received: The requests that were handled, by endpoint and kind.
        probes: The requests to report leadership that the followers hold.
        searches: The clients that have left a leader.
        watch_seconds: How long the leader holds a watch before it responds.
    """

    def __init__(self, clients):
        super().__init__(NEVER, clients, endpoints=(A, B, C))
        self.frames, self.searches, self.watch_seconds = 0, set(), 0.0
        self.received, self.probes = Counter(), {}
        self._frame_seconds, self._idle_at = 0.0, 0.0
        for core in self.cores:
            self.submit(requests.set_key(b"k", b"v"), core=core)
        self.run(1)
        self.start_counting()

    def start_counting(self):
        self.frames = 0
        for counted in (self.ended, self.searches, self.received):
            counted.clear()

    def limit(self, frames_per_second):
        self._frame_seconds = 1 / frames_per_second

    def repeat(self, request):
        """Let each client make this call over and over."""

        def call(core):
            self.submit(request, inf, core, lambda error: call(core))

        for core in self.cores:
            call(core)

    def _run_once(self, core):
        super()._run_once(core)
        if core._route.is_searching:
            self.searches.add(core)

    def _on_frame(self, core, endpoint, frame):
        if endpoint != A:
            return self._serve(core, endpoint, frame)
        self.frames += 1
        self._idle_at = max(self._idle_at, self.now) + self._frame_seconds
        self.at(self._idle_at, self._serve, core, endpoint, frame)

    def _serve(self, core, endpoint, frame):
        if endpoint in self._frozen:
            return
        wire_id, kind, body = list(singles(unpack_requests(frame)))[-1]
        self.received[endpoint, kind] += 1
        if (kind, body) == (RequestKind.PING, LEADER_ONLY) and endpoint != self.leader:
            self.probes[core, endpoint] = wire_id
        elif kind == RequestKind.WATCH and endpoint == self.leader:
            self.at(self.now + self.watch_seconds, self._end_watch, core, endpoint, wire_id)
        else:
            super()._on_frame(core, endpoint, frame)

    def _end_watch(self, core, endpoint, wire_id):
        if endpoint not in self._frozen:
            self._respond(core, endpoint, wire_id, ok([], 1))

    def _depose(self, successor, seconds):
        super()._depose(successor, seconds)
        self.at(self.now + seconds, self._report_leadership)

    def _report_leadership(self):
        for (core, endpoint), wire_id in self.probes.items():
            if endpoint == self.leader:
                self._respond(core, endpoint, wire_id, LEADER_ONLY)


GET, PUT, WATCH = requests.get_value(b"k"), requests.set_key(b"k", b"v"), requests.watch(0, b"k", b"k\0")
