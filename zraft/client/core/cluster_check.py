"""Identifies the client's cluster, and checks that all configured endpoints belong to it.

Session ids, sequence numbers and revisions are valid in one cluster only, and could be misread by another cluster that
is later started at the same addresses. Every frame for the leader therefore begins with a cluster id, and nodes of any
other cluster reject it.

The client requests that id from all configured endpoints before the first call, and again if a node rejects a frame or
a periodic check finds a different id. If all responses agree, the client adopts that cluster, as a new client would. If
they disagree, calls wait and eventually fail. Discovered members are not consulted, except for the current leader.
"""

from __future__ import annotations

from collections.abc import Sequence
from math import inf
from typing import Any

from zraft.client.core.calls import Calls
from zraft.client.core.discovery import ASK_CLUSTER, Leaderless
from zraft.client.core.link import SEND_RETRY_SECONDS, Call, Link
from zraft.client.core.requests import Origin
from zraft.client.core.route import Route, last_error
from zraft.errors import Compacted, ZraftError
from zraft.protocol.wire.clients import ResponseStatus, cluster_text

ASK_ONE_EVERY_SECONDS = 10.0
RESPONSE_SECONDS = 1.0

# After the first response, wait this multiple of its round-trip time for the others, but at least as long as it takes
# to detect an unreachable node.
ROUND_TRIP_FACTOR = 4

# The minimum interval between rounds, and the retry interval while no node knows its cluster id.
ASK_AGAIN_SECONDS = 0.03

# A cluster and its replacement may overlap briefly, so calls fail only if the endpoints disagree for this long.
DISPUTE_SECONDS = 1.0
ASK_DISPUTED_SECONDS = 0.1


class Round:
    """One round of concurrent requests for the cluster id.

    Attributes:
        clusters: Maps each reported cluster id to an endpoint that reported it.
        without_id: The endpoints whose nodes do not know their cluster id.
        due_at: The deadline for responses.
    """

    def __init__(self, links: Sequence[Link], calls: Calls, now: float) -> None:
        self.clusters: dict[int, str] = {}
        self.without_id: list[str] = []
        self.due_at = now + RESPONSE_SECONDS
        self._calls = calls
        self._opened = [link for link in links if not link.connected]
        self._open = [self._ask(link) for link in links]

    def _ask(self, link: Link) -> Call:
        def on_done(cluster_id: Any, error: ZraftError | None) -> None:
            if cluster_id:
                if not self.clusters:
                    took_seconds = link.heard_at - call.sent_at
                    self.due_at = link.heard_at + max(SEND_RETRY_SECONDS, ROUND_TRIP_FACTOR * took_seconds)
                self.clusters.setdefault(cluster_id, link.endpoint)
            elif error is None:
                self.without_id.append(link.endpoint)

        call = Call(ASK_CLUSTER, self.due_at, on_done, True)
        call.link = link
        link.pinned.append(call)
        self._calls.add(call)
        return call

    @property
    def last_error(self) -> str:
        """An error message if a node does not know its cluster id, otherwise ""."""
        return last_error(self.without_id[-1], ResponseStatus.NOT_LEADER, "") if self.without_id else ""

    def is_done(self, now: float) -> bool:
        """Return whether all nodes have responded or the deadline has passed."""
        self._open = [call for call in self._open if not call.done]
        return not self._open or now >= self.due_at

    def end(self, route: Route) -> None:
        """Stop waiting for responses, and close the links that were opened only for this round."""
        for call in self._open:
            self._calls.end(call)
        for link in self._opened if self.clusters else ():  # without any response, give slow connections more time
            route.close_spare(link)


class ClusterCheck:
    """Schedules the rounds, and evaluates their results.

    Attributes:
        cluster_id: The id of the client's cluster, or 0 until it is known.
        is_agreed: Whether the endpoints agree on the id, so that calls may be sent.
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
        self._asked_at = 0.0
        self._turn = 0
        self._disputed_since = inf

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

    def doubt(self) -> None:
        """Schedule a check of all endpoints, because a node has reported a different cluster."""
        self._is_doubted = True
        self.ask_at = self._asked_at + ASK_AGAIN_SECONDS

    def ask(self, has_waiting_calls: bool, now: float) -> None:
        """Start a round unless one is in progress. It covers all endpoints when in doubt, otherwise the next one."""
        route = self._route
        if self.round is not None or not (has_waiting_calls or self.is_agreed):
            return
        self._asked_at, self.ask_at = now, now + ASK_ONE_EVERY_SECONDS
        self._asks_all = self._is_doubted
        if self._asks_all:
            endpoints = route.given if route.is_searching else [*route.given, route.target.endpoint]
        elif route.is_searching:
            return  # the search reveals another cluster anyway, because its nodes reject the frames
        else:
            self._turn += 1
            endpoints = [route.given[self._turn % len(route.given)]]
        self.round = Round([route.link(endpoint) for endpoint in dict.fromkeys(endpoints)], self._calls, now)

    def settle(self, now: float) -> bool:
        """Evaluate the round if it is over. Return whether a check of all endpoints has just concluded."""
        ended = self.round
        if ended is None or not ended.is_done(now):
            return False
        self.round = None
        if self._asks_all:
            self._conclude(ended, now)
        elif ended.clusters.keys() - {self.cluster_id}:
            self.doubt()
        ended.end(self._route)
        return self._asks_all

    def _conclude(self, ended: Round, now: float) -> None:
        clusters = ended.clusters
        if len(clusters) > 1:
            self.is_agreed = False
            self._disputed_since = min(self._disputed_since, now)
            named = [f"{endpoint} belongs to cluster {cluster_text(each)}" for each, endpoint in clusters.items()]
            self.last_error = f"{', '.join(named)}: all endpoints must belong to the same cluster"
            self.ask_at = now + ASK_DISPUTED_SECONDS
        elif clusters:
            former, (self.cluster_id,) = self.cluster_id, clusters
            if former not in (0, self.cluster_id):
                self._route.start_over()
            self.is_agreed = True
            self._leaderless.clear()
            self.last_error, self._disputed_since = "", inf
        elif not self.is_agreed:
            self.last_error = ended.last_error
            self.ask_at = now + ASK_AGAIN_SECONDS
            for endpoint in ended.without_id:
                self._leaderless.ask(endpoint, now)
                self._route.on_leaderless(self._route.link(endpoint), now)
        self._is_doubted = not self.is_agreed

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
