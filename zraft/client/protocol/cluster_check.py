"""Which cluster a client works with, and whether the endpoints that it was given agree on that.

Session ids, the numbers of a session's writes and revisions belong to one cluster. What a client keeps of one
could mean something else in another that is set up at the same addresses. So each frame for the leader begins with the
id of the cluster that it is for, and the nodes of another one refuse it.

The nodes at the endpoints that the user gave tell that id. All are asked at once before the first call, and again when
a node refused a frame or, asked in turn every so often, names another cluster. If all that answer belong to one, that
is the client's from then on, just as for a client that is made now. If they belong to two, calls wait, and fail if that
lasts. Members that were learnt have no say, but for the leader that serves the client.
"""

from __future__ import annotations

from collections.abc import Sequence
from math import inf
from typing import Any

from zraft.client.protocol.calls import Calls
from zraft.client.protocol.link import REFUSED_GRACE_SECONDS, Call, Link
from zraft.client.protocol.route import Route, trouble
from zraft.client.requests import Origin, Request
from zraft.errors import Compacted, ZraftError
from zraft.wire import ReplyStatus, RequestKind, cluster_text, unpack_statement

ASK_ONE_EVERY_SECONDS = 10.0
ANSWER_SECONDS = 1.0

# Once a node has answered, the others have so many times as long as it took, and at least as long as it takes to find
# that nobody is there.
PATIENCE = 4

# While no node can say to which cluster it belongs, and between two rounds of questions in any case.
ASK_AGAIN_SECONDS = 0.03

# Clusters that follow one another may overlap for a moment. Calls fail if there are two for so long.
DISPUTE_SECONDS = 1.0
ASK_DISPUTED_SECONDS = 0.1


def _to_cluster_id(result: tuple[Any, ...]) -> int:
    statement = unpack_statement(result[1])
    return 0 if statement is None else statement.cluster_id


ASK_CLUSTER = Request("cluster", int(RequestKind.TERM), _to_cluster_id)


class Round:
    """The question to some endpoints, put at the same time. `clusters`: the answers, each with an endpoint that gave
    it. `trouble`: that one cannot say, or "". `due_at`: until when answers are waited for."""

    def __init__(self, links: Sequence[Link], calls: Calls, now: float) -> None:
        self.clusters: dict[int, str] = {}
        self.trouble = ""
        self.due_at = now + ANSWER_SECONDS
        self._calls = calls
        self._opened = [link for link in links if not link.connected]
        self._open = [self._ask(link) for link in links]

    def _ask(self, link: Link) -> Call:
        def on_done(cluster_id: Any, error: ZraftError | None) -> None:
            if cluster_id:
                if not self.clusters:
                    took_seconds = link.heard_at - call.sent_at
                    self.due_at = link.heard_at + max(REFUSED_GRACE_SECONDS, PATIENCE * took_seconds)
                self.clusters.setdefault(cluster_id, link.endpoint)
            elif error is None:
                self.trouble = trouble(link.endpoint, ReplyStatus.NOT_LEADER, "")

        call = Call(ASK_CLUSTER, self.due_at, on_done, True)
        call.link = link
        link.pinned.append(call)
        self._calls.add(call)
        return call

    def is_over(self, now: float) -> bool:
        """Whether all have answered, or were waited for long enough."""
        self._open = [call for call in self._open if not call.done]
        return not self._open or now >= self.due_at

    def end(self, route: Route) -> None:
        """Wait for no more answers, and close the links that were opened for this alone."""
        for call in self._open:
            self._calls.end(call)
        for link in self._opened if self.clusters else ():  # else a connection may take longer
            route.close_spare(link)


class ClusterCheck:
    """`cluster_id`: 0 until it is known. `is_agreed`: calls may be sent. `trouble`: why not, if that is known.
    `round`: the questions that are not answered yet. `ask_at`: when to `ask` next. `told_by`: the cluster that told the
    caller a revision last."""

    def __init__(self, route: Route, calls: Calls) -> None:
        self.cluster_id = 0
        self.is_agreed = False
        self.trouble = ""
        self.told_by = 0
        self._route = route
        self._calls = calls
        self.round: Round | None = None
        self._is_doubted = True
        self._asks_all = True
        self.ask_at = 0.0
        self._asked_at = 0.0
        self._turn = 0
        self._disputed_since = inf

    def why_not(self) -> str:
        """Why calls are not sent, also if some answers have not come yet; or ""."""
        return self.trouble or (self.round.trouble if self.round and not self.is_agreed else "")

    def due_at(self, is_wanted: bool) -> float:
        """When to `ask` or, while answers are awaited, to `settle` at the latest. is_wanted: calls wait."""
        if self.round is not None:
            return self.round.due_at
        return self.ask_at if is_wanted or self.is_agreed else inf

    def doubt(self) -> None:
        """There seems to be another cluster: ask all."""
        self._is_doubted = True
        self.ask_at = self._asked_at + ASK_AGAIN_SECONDS

    def ask(self, is_wanted: bool, now: float) -> None:
        """Put the question to those whose turn it is, unless answers are awaited. is_wanted: calls wait."""
        route = self._route
        if self.round is not None or not (is_wanted or self.is_agreed):
            return
        self._asked_at, self.ask_at = now, now + ASK_ONE_EVERY_SECONDS
        self._asks_all = self._is_doubted
        if self._asks_all:
            endpoints = route.given if route.is_searching else [*route.given, route.target.endpoint]
        elif route.is_searching:
            return  # a node that refuses a frame will tell
        else:
            self._turn += 1
            endpoints = [route.given[self._turn % len(route.given)]]
        self.round = Round([route.link(endpoint) for endpoint in dict.fromkeys(endpoints)], self._calls, now)

    def settle(self, now: float) -> bool:
        """Look at the answers that have come. Returns whether all were asked, and it is known now what follows."""
        ended = self.round
        if ended is None or not ended.is_over(now):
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
            self.trouble = f"{', '.join(named)}: name the endpoints of one cluster"
            self.ask_at = now + ASK_DISPUTED_SECONDS
        elif clusters:
            former, (self.cluster_id,) = self.cluster_id, clusters
            if former not in (0, self.cluster_id):
                self._route.begin_anew()
            self.is_agreed = True
            self.trouble, self._disputed_since = "", inf
        elif not self.is_agreed:
            self.trouble = ended.trouble
            self.ask_at = now + ASK_AGAIN_SECONDS
        self._is_doubted = not self.is_agreed

    def is_hopeless(self, now: float) -> bool:
        return now - self._disputed_since >= DISPUTE_SECONDS

    # ---- revisions -----------------------------------------------------------------------------------------------

    def forgotten(self, origin: Origin) -> Compacted | None:
        """The error of a watch whose revisions are of an earlier cluster; None: they are of this one. Revisions that
        the caller names afterwards are taken for this one's."""
        if origin.cluster_id is None:
            origin.cluster_id = self.told_by
        if origin.cluster_id in (0, self.cluster_id):
            return None
        self.told_by = self.cluster_id
        return Compacted(0, cluster_text(self.cluster_id))
