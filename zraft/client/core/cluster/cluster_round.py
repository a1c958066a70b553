"""One round of the cluster check: which cluster each endpoint belongs to and, if it matters, which clusters work."""

import json
from collections.abc import Collection, Sequence
from math import inf
from typing import Any

from zraft.client.core.calls.call import Call, OnDone
from zraft.client.core.calls.pending import Calls
from zraft.client.core.cluster.discovery import ASK_CLUSTER
from zraft.client.core.request_types import Request
from zraft.client.core.routing.link import MAX_ROUND_TRIP_SECONDS, SEND_RETRY_SECONDS, Link
from zraft.client.core.routing.route import Route, last_error
from zraft.errors import ZraftError
from zraft.protocol.kinds import RequestKind
from zraft.protocol.status import is_working
from zraft.protocol.wire.clients import ResponseStatus, cluster_text

RESPONSE_SECONDS = 1.0

# After the first response, wait this multiple of its round-trip time for the others, but at least as long as it takes
# to detect an unreachable node.
ROUND_TRIP_FACTOR = 4


def _to_status(result: tuple[Any, ...]) -> dict[str, Any]:
    """Return the fields that the check needs. If one is missing, as when an actor is stalled, the call fails."""
    status = json.loads(result[1])
    members = [{"id": member["id"], "role": member["role"]} for member in status["members"]]
    return {"members": members} | {name: status[name] for name in ("node", "leader", "cluster_id")}


ASK_STATUS = Request("cluster", RequestKind.STATUS, _to_status)


class Round:
    """Concurrent requests for the cluster id, which `examine` can follow with requests for the status.

    The first response shortens the wait for the other endpoints, except for the `awaited` ones. A round without a
    response outlasts its deadline while one may be in transit, because the next round would ignore it.

    Attributes:
        clusters: Maps each reported cluster id to the endpoints that reported it.
        without_id: The endpoints whose nodes do not know their cluster id.
    """

    def __init__(self, links: Sequence[Link], awaited: Collection[str], calls: Calls, now: float) -> None:
        self.clusters: dict[int, list[str]] = {}
        self.without_id: list[str] = []
        self._statuses: dict[int, list[dict[str, Any]]] = {}
        self._deadline = self._short_deadline = now + RESPONSE_SECONDS
        self._calls = calls
        self._links = links
        self._opened = [link for link in links if not link.connected]
        self._awaited = awaited
        self._open = {link.endpoint: self._ask_id(link) for link in links}

    def _ask(self, link: Link, request: Request, on_done: OnDone) -> Call:
        call = Call(request, inf, on_done, True)
        call.link = link
        link.pinned.append(call)
        self._calls.add(call)
        return call

    def _ask_id(self, link: Link) -> Call:
        def on_done(cluster_id: Any, error: ZraftError | None) -> None:
            if cluster_id:
                if not self.clusters:
                    took_seconds = link.heard_at - call.sent_at
                    self._short_deadline = link.heard_at + max(SEND_RETRY_SECONDS, ROUND_TRIP_FACTOR * took_seconds)
                    self._deadline = max(self._deadline, link.heard_at + took_seconds)
                self.clusters.setdefault(cluster_id, []).append(link.endpoint)
            elif error is None:
                self.without_id.append(link.endpoint)

        call = self._ask(link, ASK_CLUSTER, on_done)
        return call

    def _ask_status(self, link: Link, cluster_id: int) -> Call:
        def on_done(status: Any, error: ZraftError | None) -> None:
            # Behind a load balancer, another node may respond this time.
            if error is None and status["cluster_id"] == cluster_text(cluster_id):
                self._statuses[cluster_id].append(status)

        return self._ask(link, ASK_STATUS, on_done)

    def examine(self, cluster_ids: Collection[int], route: Route, now: float) -> bool:
        """Request the status from the nodes of these clusters, once. Return whether that prolongs the round."""
        new_ids = [each for each in self.clusters if each in cluster_ids and each not in self._statuses]
        if not new_ids:
            return False
        self._stop_waiting()
        round_trip_seconds = max(link.round_trip_seconds for link in self._links)
        self._deadline = self._short_deadline = now + RESPONSE_SECONDS + round_trip_seconds
        for cluster_id in new_ids:
            self._statuses[cluster_id] = []
            for endpoint in self.clusters[cluster_id]:
                self._open[endpoint] = self._ask_status(route.link(endpoint), cluster_id)
        return True

    @property
    def working(self) -> list[int]:
        """The examined clusters that have a leader, or enough nodes to elect one."""
        return [cluster_id for cluster_id, statuses in self._statuses.items() if is_working(statuses)]

    def is_stray(self, cluster_id: int) -> bool:
        """Return whether all nodes that reported this cluster have shown that it does not work."""
        statuses = self._statuses.get(cluster_id, [])
        return len(statuses) == len(self.clusters[cluster_id]) and not is_working(statuses)

    @property
    def last_error(self) -> str:
        """An error message if a node does not know its cluster id, otherwise ""."""
        return last_error(self.without_id[-1], ResponseStatus.NOT_LEADER, "") if self.without_id else ""

    @property
    def due_at(self) -> float:
        """The deadline for responses."""
        if not (self.clusters or self.without_id):
            in_transit = [call.sent_at for call in self._open.values() if call.is_in_transit]
            return max(self._deadline, max(in_transit, default=-inf) + MAX_ROUND_TRIP_SECONDS)
        is_awaited = any(endpoint in self._awaited for endpoint in self._open)
        return self._deadline if is_awaited else min(self._deadline, self._short_deadline)

    def is_done(self, now: float) -> bool:
        """Return whether all nodes have responded, further statuses would change nothing, or time is up."""
        self._open = {endpoint: call for endpoint, call in self._open.items() if not call.done}
        all_work = bool(self._statuses) and len(self.working) == len(self._statuses)
        return not self._open or all_work or now >= self.due_at

    def _stop_waiting(self) -> None:
        for call in self._open.values():
            self._calls.end(call)
        self._open = {}

    def end(self, route: Route) -> None:
        """Stop waiting for responses, and close the links that were opened only for this round."""
        self._stop_waiting()
        if self.clusters:  # without any response, give slow connections more time
            for link in self._opened:
                route.close_spare(link)
