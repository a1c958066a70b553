"""Discovers the endpoints of the cluster's members, and why they have no leader.

A client requests the endpoints on its first connection, after every successful or failed search for the leader, and
periodically, even while idle. It therefore keeps working after all configured nodes have been replaced.

Only a node that has just proved to be the leader, or to reach it, can remove endpoints. A removed or partitioned node
reports a stale membership, so any other response can only add endpoints. A superseded response still adds them, because
during a search every response may arrive after the next request.
"""

import json
from collections.abc import Callable
from functools import partial
from math import inf
from typing import Any, NamedTuple

from zraft.client.core.calls.call import Call, OnDone
from zraft.client.core.request_types import Request
from zraft.client.core.routing.link import MAX_ROUND_TRIP_SECONDS, Link
from zraft.client.core.routing.route import Route
from zraft.errors import ZraftError
from zraft.protocol.kinds import RequestKind
from zraft.protocol.wire.clients import WHY_NO_LEADER, unpack_term_report

ASK_EVERY_SECONDS = 10.0
# The interval between requests after a timeout or an empty response. One that waits behind a transfer is only repeated.
ASK_AGAIN_SECONDS = MAX_ROUND_TRIP_SECONDS
# The minimum interval between requests while no leader can be found.
ASK_IN_SEARCH_SECONDS = 0.1

ASK_CAUSE_EVERY_SECONDS = 1.0
CAUSE_VALID_SECONDS = 2.5
MAX_CAUSE_BYTES = 1000


def _to_endpoints(result: tuple[Any, ...]) -> list[str]:
    endpoints = json.loads(result[1])
    if not isinstance(endpoints, list) or not all(isinstance(endpoint, str) for endpoint in endpoints):
        raise ValueError("the endpoints are not a list of strings")
    return endpoints


ASK_ENDPOINTS = Request("endpoints", RequestKind.ENDPOINTS, _to_endpoints)


class Discovery:
    """Schedules discovery requests. `due_at` is the time of the next one, or inf until a node has been reached."""

    def __init__(self, route: Route) -> None:
        self.due_at = inf
        self._route = route
        self._asked = 0
        self._last_authoritative = 0  # the number of the latest request to an authoritative node
        self._asked_at = -inf
        self._last_asked = ""

    def hurry(self, now: float) -> None:
        """Bring the next request forward, because a search for the leader has failed."""
        if self.due_at != inf:
            self.due_at = min(self.due_at, max(now, self._asked_at + ASK_IN_SEARCH_SECONDS))

    def join(self, now: float) -> None:
        """Ask now if that is nearly due, because the node is awake anyway."""
        if self._asked_at + ASK_EVERY_SECONDS * 2 / 3 <= now < self.due_at < inf:
            self.due_at = now

    def ask(self, now: float) -> tuple[Link, Call]:
        """Return the next request with its link, and schedule the following one on the assumption that it succeeds."""
        route = self._route
        proven = route.take_proof()
        link = route.target if proven else route.next_known(self._last_asked, now)
        self._asked += 1
        self._asked_at = now
        self._last_asked = link.endpoint
        self.due_at = now + ASK_EVERY_SECONDS
        number = self._asked
        if proven:
            self._last_authoritative = number

        def on_done(endpoints: Any, error: ZraftError | None) -> None:
            if number == self._asked:
                self._on_response(endpoints or [], proven, now)
            elif number > self._last_authoritative:
                self._route.add_known(endpoints or [])

        return link, Call(ASK_ENDPOINTS, now + ASK_AGAIN_SECONDS, on_done, True)

    def _on_response(self, endpoints: list[str], proven: bool, asked_at: float) -> None:
        if not endpoints:
            self.due_at = asked_at + ASK_AGAIN_SECONDS
        elif proven:
            self._route.replace_known(endpoints)
        else:
            self._route.add_known(endpoints)


def _to_cause(result: tuple[Any, ...]) -> str:
    text = result[1][:MAX_CAUSE_BYTES].decode(errors="replace")
    return text and f"has no leader: {text}"


def _to_cluster_id(result: tuple[Any, ...]) -> int:
    term_report = unpack_term_report(result[1])
    return 0 if term_report is None else term_report.cluster_id


def _to_damage(result: tuple[Any, ...]) -> str:
    status = json.loads(result[1])
    if not isinstance(status, dict) or status.get("role") != "damaged":
        return ""
    reason = f" ({status['repair']['reason']})"[:MAX_CAUSE_BYTES] if "repair" in status else ""
    return f"has damaged data{reason} and is waiting for repair: use another node, or run `zraft-cli health`"


ASK_CLUSTER = Request("cluster", RequestKind.TERM, _to_cluster_id)
ASK_CAUSE = Request("cause", RequestKind.PING, _to_cause, WHY_NO_LEADER)
ASK_IF_RUNNING = Request("cause", RequestKind.TERM, _to_cluster_id)
ASK_DAMAGE = Request("cause", RequestKind.STATUS, _to_damage)


class Cause(NamedTuple):
    text: str
    asked_at: float


class Leaderless:
    """Asks the nodes why they have no leader, so that a timeout can name the cause.

    NOT_LEADER cannot carry the cause, because the protocol defines its body as the leader's address.
    """

    def __init__(self, submit: Callable[[Request, float, OnDone, str], Call]) -> None:
        self._submit = submit
        self._asked_at: dict[str, float] = {}
        self._causes: dict[str, Cause] = {}

    def ask(self, endpoint: str, now: float) -> None:
        """Ask a node that has just reported no leader, unless it was asked recently."""
        if now - self._asked_at.get(endpoint, -inf) < ASK_CAUSE_EVERY_SECONDS:
            return
        self._asked_at[endpoint] = now
        self._submit(ASK_CAUSE, now + CAUSE_VALID_SECONDS, partial(self._on_cause, endpoint, now), endpoint)

    def _on_cause(self, endpoint: str, asked_at: float, text: Any, error: ZraftError | None) -> None:
        # Only its status shows that a node is damaged. That is too expensive to request from every node in an election,
        # so it is requested only from one that does not even know its cluster.
        def on_cluster(cluster_id: Any, error: ZraftError | None) -> None:
            if cluster_id == 0:
                self._submit(ASK_DAMAGE, deadline, partial(self._record, endpoint, asked_at), endpoint)
            elif cluster_id:
                self._causes.pop(endpoint, None)

        deadline = asked_at + CAUSE_VALID_SECONDS
        if text == "":
            self._submit(ASK_IF_RUNNING, deadline, on_cluster, endpoint)
        else:
            self._record(endpoint, asked_at, text, error)

    def _record(self, endpoint: str, asked_at: float, text: Any, error: ZraftError | None) -> None:
        if error is None:
            self._causes[endpoint] = Cause(text, asked_at)

    def clear(self) -> None:
        """Forget the causes, because some node has a leader."""
        self._causes.clear()

    def describe(self, now: float) -> str:
        """Return each distinct recent cause with a node that reported it, or "" if there is none."""
        endpoints: dict[str, str] = {}
        for endpoint, cause in self._causes.items():
            if cause.text and now - cause.asked_at <= CAUSE_VALID_SECONDS:
                endpoints.setdefault(cause.text, endpoint)
        return "; ".join(f"{endpoint} {text}" for text, endpoint in endpoints.items())
