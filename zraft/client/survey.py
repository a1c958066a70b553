"""Collects the status of all nodes concurrently, and derives the membership from their reports."""

from __future__ import annotations

from collections.abc import Callable, Mapping, Sequence
from functools import partial
from typing import Any

from zraft.client import requests
from zraft.client.core.core import ClientCore
from zraft.client.endpoints import is_endpoint
from zraft.diagnosis import most_authoritative
from zraft.errors import Unavailable, ZraftError

# A node that takes longer to respond is reported as unavailable.
STATUS_SECONDS = 1.0

STATUS_FIELDS = (
    "node",
    "role",
    "term",
    "leader",
    "commit_index",
    "last_applied",
    "last_index",
    "snapshot_index",
    "revision",
    "state_hash",
    "members",
    "change",
    "members_index",
    "pid",
    "actors",
    "faults",
)


class StatusSurvey:
    """One round of status requests to the configured endpoints or, with `all_members`, to every discoverable member.

    `on_done` receives one dict per node, in endpoint order, with the node's status and its `endpoint`. If a node does
    not respond, its status fields are None and `error` gives the reason.
    """

    def __init__(
        self,
        core: ClientCore,
        deadline: float,
        all_members: bool,
        on_done: Callable[[list[dict[str, Any]]], None],
    ) -> None:
        self._core = core
        self._deadline = deadline
        self._all_members = all_members
        self._on_done = on_done
        endpoints = core.endpoints if all_members else core.given_endpoints
        self._reports: dict[str, dict[str, Any]] = dict.fromkeys(endpoints, {})
        self._missing = len(self._reports)
        self._node_at: dict[str, Any] = {}  # the node id for each endpoint discovered in a response
        for endpoint in endpoints:
            self._ask(endpoint)

    def _ask(self, endpoint: str) -> None:
        self._core.submit(requests.status(), self._deadline, partial(self._on_response, endpoint), endpoint)

    def _on_response(self, endpoint: str, report: Any, error: ZraftError | None) -> None:
        if error is None:
            self._reports[endpoint] = {**report, "endpoint": endpoint}
            if self._all_members:
                self._ask_members(report)
        else:
            nothing = dict.fromkeys(STATUS_FIELDS)
            self._reports[endpoint] = {**nothing, "endpoint": endpoint, "error": str(error)}
        self._missing -= 1
        if not self._missing:
            self._on_done(self._deduplicated())

    def _ask_members(self, report: Mapping[str, Any]) -> None:
        for member in report.get("members") or ():
            endpoint = str(member.get("client"))
            if endpoint not in self._reports and is_endpoint(endpoint):
                self._reports[endpoint] = {}
                self._node_at[endpoint] = member.get("id")
                self._missing += 1
                self._ask(endpoint)

    def _deduplicated(self) -> list[dict[str, Any]]:
        # A node can appear under two endpoints: the configured one and the advertised one.
        responded = {report.get("node") for report in self._reports.values()} - {None}
        nodes: set[Any] = set()
        reports = []
        for endpoint, report in self._reports.items():
            node = report.get("node")
            if node is None and self._node_at.get(endpoint) in responded:
                continue
            if node is None or node not in nodes:
                reports.append(report)
                nodes.add(node)
        return reports


def members_of(reports: Sequence[Mapping[str, Any]]) -> list[dict[str, Any]]:
    """Return the members in the most authoritative report. Raises `Unavailable` if no report has any."""
    best = most_authoritative(reports)
    if best is None:
        errors = [f" ({report['error']})" for report in reports if report.get("error")]
        raise Unavailable(f"members: no responding node knows the membership{''.join(errors[-1:])}")
    return [dict(member) for member in best["members"]]
