"""A script in which endpoints can belong to a second cluster."""

from math import inf

from tests.unit.client.scripted_cluster import CLUSTER, A, B, C, Script, ok
from zraft.client import requests
from zraft.client.core.watches.position import WatchPosition
from zraft.client.watch import select
from zraft.protocol.kinds import RequestKind
from zraft.protocol.wire.clients import ResponseStatus, cluster_text

NEXT = 8
"""The id of the cluster that replaces `CLUSTER`."""


class Clusters(Script):
    """A script whose nodes reject requests meant for another cluster."""

    def replace_cluster(self, *endpoints):
        """Bootstrap a new cluster at these endpoints."""
        for endpoint in endpoints or (A, B, C):
            self.cluster_at[endpoint] = NEXT
            self.frontend_id[endpoint] = self.frontend_id.setdefault(endpoint, 9) + 10

    def is_refused(self, attempt):
        there = self.cluster_at.get(attempt.endpoint, CLUSTER)
        if attempt.cluster == there:
            return False
        self.response(attempt, ResponseStatus.OTHER_CLUSTER, cluster_text(there or 0).encode())
        return True

    def next_accepted(self, within=0.5):
        """Return the next attempt whose cluster id matches that of the receiving node."""
        while self.is_refused(attempt := self.next_attempt(within)):
            pass
        return attempt

    def notice(self):
        """Complete a read, which makes the client notice a replaced cluster."""
        read = self.get()
        while read.times == 0:
            for attempt in self.sent(after=0.01):
                if not self.is_refused(attempt) and attempt.kind == RequestKind.READ:
                    self.response(attempt, body=ok(None, 9))

    def begin_watching(self, since):
        position = WatchPosition(select(b"k", False), since)
        return position, self.submit(position.next_request(), inf)

    def read_revision(self, revision):
        outcome = self.submit(requests.get_at_revision(b""))
        self.response(self.next_accepted(), body=ok(None, revision))
        assert outcome.value == (None, revision)
