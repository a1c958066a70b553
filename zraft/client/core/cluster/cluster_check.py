"""Identifies the client's cluster, and checks that the configured endpoints lead to no other working one.

Session ids, sequence numbers and revisions are valid in one cluster only, and could be misread by another cluster that
is later started at the same addresses. Every frame for the leader therefore begins with a cluster id, and nodes of any
other cluster reject it.

The client requests that id from all configured endpoints before the first call, and again if a node rejects a frame or
a periodic check finds a different id. Discovered members are not consulted, except for the current leader. If there is
a choice, the nodes' statuses show which clusters *work*: they have a leader, or a quorum of their voters has responded.
The nodes of the others are *strays*, like an old machine that boots after a recovery.

- If several clusters work, they are in *dispute*: nothing is sent, and calls soon fail.
- If one works, the client adopts it once all other nodes have proved to be strays. A cluster that the client has seen
  working first gets the time for an election, because its other voters may not be among the endpoints.
- If none works, the client keeps its cluster, and so its session and leases. A client without one waits.

A new client can miss the working cluster if its nodes are slow to respond. It switches as soon as it reaches them,
through the periodic check or a call that is not a stale read. It closes its unused connections once it has found the
leader, or a stale read has succeeded.
"""

from math import inf

from zraft.client.core.calls.pending import Calls
from zraft.client.core.cluster.cluster_round import RESPONSE_SECONDS, Round
from zraft.client.core.cluster.discovery import Leaderless
from zraft.client.core.request_types import Origin
from zraft.client.core.routing.link import Obstacle
from zraft.client.core.routing.route import Route
from zraft.errors import Compacted
from zraft.protocol.wire.clients import cluster_text

ASK_ONE_EVERY_SECONDS = 10.0
ASK_SERVED_EVERY_SECONDS = 60.0
"""While a leader serves the client, the check can only reveal a dispute, and it usually has to open a connection."""

# The minimum interval between rounds, and the retry interval while no node knows its cluster id.
ASK_AGAIN_SECONDS = 0.03

# A cluster and its replacement may overlap briefly, so calls fail only if the endpoints disagree for this long.
DISPUTE_SECONDS = 1.0
ASK_DISPUTED_SECONDS = 0.1

# A stray rejects frames throughout a search for the leader, and its status is too expensive to request each time.
ASK_STRAY_SECONDS = 0.5

# How long a cluster that has worked must be without a leader before its nodes count as strays.
ELECTION_SECONDS = 3.0


class ClusterCheck:
    """Schedules the rounds, and evaluates their results.

    Attributes:
        cluster_id: The id of the client's cluster, or 0 until it is known.
        is_agreed: Whether the id is known and not in dispute, so that calls may be sent.
        last_error: The reason why calls cannot be sent, if it is known.
        round: The round in progress.
        ask_at: When to start the next round.
        revision_cluster_id: The cluster that last returned a revision to the caller.
    """

    def __init__(self, route: Route, calls: Calls, leaderless: Leaderless) -> None:
        self.cluster_id = 0
        self.is_agreed = False
        self.last_error = ""
        self.revision_cluster_id = 0
        self._route = route
        self._calls = calls
        self._leaderless = leaderless
        self.round: Round | None = None
        self._is_doubted = True
        self._asks_all = True
        self.ask_at = 0.0
        self._may_ask_at = self._asked_at = 0.0
        self._endpoint_index = 0
        self._disputed_since = inf
        self._awaited: set[str] = set()  # the next full round must not overlook these endpoints for being slow
        self._leaderless_since: dict[int, float] = {}  # for the clusters that have worked; inf while they do

    def blocked_reason(self, now: float) -> str:
        """Return the reason why calls find no leader, considering the round in progress, or "" if none is known."""
        is_disputed = self._disputed_since != inf
        if self._route.is_searching and not is_disputed and (cause := self._leaderless.describe(now)):
            return cause
        return self.last_error or (self.round.last_error if self.round and not self.is_agreed else "")

    def due_at(self, has_waiting_calls: bool) -> float:
        """Return when `ask` is due or, during a round, when `settle` is due."""
        if self.round is not None:
            return self.round.due_at
        return self.ask_at if has_waiting_calls or self.is_agreed else inf

    def doubt(self, endpoint: str) -> None:
        """Schedule a check of all endpoints, because this one has reported a different cluster."""
        self._is_doubted = True
        self._awaited.add(endpoint)
        self.ask_at = self._may_ask_at

    def on_leader_found(self) -> None:
        self._leaderless_since[self.cluster_id] = inf

    def ask(self, has_waiting_calls: bool, now: float) -> None:
        """Start a round unless one is in progress. It covers all endpoints when in doubt, otherwise the next one."""
        route = self._route
        if self.round is not None or not (has_waiting_calls or self.is_agreed):
            return
        self._may_ask_at = now + ASK_AGAIN_SECONDS
        self.ask_at = now + ASK_ONE_EVERY_SECONDS
        self._asks_all = self._is_doubted
        leader = [] if route.is_searching else [route.target.endpoint]
        if self._asks_all:
            endpoints = [*route.given, *leader]
        elif route.is_searching and self.cluster_id in self._leaderless_since:
            # The search reveals another cluster anyway, because its nodes reject the frames. But stale reads do not
            # search, so a cluster that has never been seen working is still checked.
            return
        elif now < min(route.served_at + ASK_ONE_EVERY_SECONDS, self._asked_at + ASK_SERVED_EVERY_SECONDS):
            return
        else:
            self._endpoint_index += 1
            endpoints = [route.given[self._endpoint_index % len(route.given)]]
        links = [route.link(endpoint) for endpoint in dict.fromkeys(endpoints)]
        self.round = Round(links, self._awaited.union(leader), self._calls, now)
        self._awaited.clear()
        self._asked_at = now

    def settle(self, now: float) -> bool:
        """Evaluate the round if it is over. Return whether a check of all endpoints has just concluded."""
        ended = self.round
        if ended is None or not ended.is_done(now):
            return False
        if self._asks_all and ended.examine(self._to_examine(ended), self._route, now):
            return False
        self.round = None
        if self._asks_all:
            self._conclude(ended, now)
        else:
            for other in ended.clusters.keys() - {self.cluster_id}:
                self.doubt(ended.clusters[other][0])
        ended.end(self._route)
        return self._asks_all

    def _to_examine(self, ended: Round) -> set[int]:
        """Return the clusters whose state matters. That of the client's own does only if another one works."""
        if not self.cluster_id and len(ended.clusters) == 1:
            return set()
        return set(ended.clusters) if ended.working else ended.clusters.keys() - {self.cluster_id}

    def _conclude(self, ended: Round, now: float) -> None:
        for cluster_id in ended.working:
            self._leaderless_since[cluster_id] = inf
            self._awaited.update(ended.clusters[cluster_id])
        if not ended.clusters:
            self._on_no_cluster(ended, now)
        elif chosen := self._choose(ended, now):
            self._adopt(chosen)
            self.ask_at = now + ASK_ONE_EVERY_SECONDS
            if ended.clusters.keys() != {chosen}:
                self._may_ask_at = now + ASK_STRAY_SECONDS
        else:
            self._on_undecided(ended, now)

    def _choose(self, ended: Round, now: float) -> int:
        """Return the cluster to use, or 0 if the round does not decide that."""
        if not self.cluster_id and len(ended.clusters) == 1:
            return next(iter(ended.clusters))
        chosen = ended.working[0] if ended.working else self.cluster_id
        rivals = [each for each in ended.clusters if each != chosen and not self._rule_out(each, ended, now)]
        return 0 if rivals else chosen

    def _rule_out(self, cluster_id: int, ended: Round, now: float) -> bool:
        """Return whether a cluster can be ignored. If it has just stopped working, start its time for an election."""
        if not ended.is_stray(cluster_id):
            return False
        if self._leaderless_since.get(cluster_id) == inf:
            self._leaderless_since[cluster_id] = now
        return now - self._leaderless_since.get(cluster_id, -inf) >= ELECTION_SECONDS

    def _adopt(self, cluster_id: int) -> None:
        if self.cluster_id not in (0, cluster_id):
            self._route.start_over()
            self._awaited.clear()
        if not self.is_agreed or self.cluster_id != cluster_id:
            self._leaderless.clear()
        self.cluster_id = cluster_id
        self.is_agreed = True
        self._is_doubted = False
        self.last_error = ""
        self._disputed_since = inf

    def _on_undecided(self, ended: Round, now: float) -> None:
        """Check again soon. Only a dispute stops a client from using the cluster that it has."""
        if len(ended.working) > 1:
            self.is_agreed = False
            self._disputed_since = min(self._disputed_since, now)
        if not self.is_agreed:
            named = [f"{at[0]} belongs to cluster {cluster_text(each)}" for each, at in ended.clusters.items()]
            self.last_error = f"{', '.join(named)}: all endpoints must belong to the same cluster"
        self.ask_at = self._may_ask_at = now + (ASK_STRAY_SECONDS if self.is_agreed else ASK_DISPUTED_SECONDS)

    def _on_no_cluster(self, ended: Round, now: float) -> None:
        self._is_doubted = not self.is_agreed
        if self.is_agreed:
            return
        self.last_error = ended.last_error
        self.ask_at = now + ASK_AGAIN_SECONDS
        for endpoint in ended.without_id:
            self._leaderless.ask(endpoint, now)
        # A node whose consensus hangs responds only to pings. A load balancer may choose another for a new connection.
        for link in self._route.links.values():
            if now - link.heard_at <= RESPONSE_SECONDS:
                self._route.on_leaderless(link, Obstacle.OTHER_NODE, now)

    def dispute_timed_out(self, now: float) -> bool:
        return now - self._disputed_since >= DISPUTE_SECONDS

    # ---- revisions -----------------------------------------------------------------------------------------------

    def watch_error(self, origin: Origin) -> Compacted | None:
        """Return the error for a watch whose revisions refer to a previous cluster, or None if they are valid.

        After that error, revisions from the caller are assumed to refer to the current cluster. A client that has yet
        to learn its cluster, as after a fork, checks again when it has.
        """
        if origin.cluster_id is None:
            origin.cluster_id = self.revision_cluster_id
        if not self.cluster_id or origin.cluster_id in (0, self.cluster_id):
            return None
        self.revision_cluster_id = self.cluster_id
        return Compacted(0, cluster_text(self.cluster_id))
