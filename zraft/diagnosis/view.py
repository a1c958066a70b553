"""What the statuses of some nodes say about their cluster."""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Iterable, Iterator, Mapping, Sequence
from typing import Any

from zraft.protocol.rejections import Reason, classify

Report = Mapping[str, Any]
"""A node's status or, if the node did not respond, its `endpoint` and an `error`. Any field may be missing."""

NO_RESPONSE = "is not responding"
NON_VOTING_ROLES = ("learner", "removed")


class ClusterView:
    """The statuses of some or all nodes.

    Attributes:
        reports: All statuses.
        responding: The statuses of the nodes that responded.
        best: The status that the membership comes from. Empty if no node knows the membership.
        leader: The leader's status. Empty if the leader did not respond.
        members: The members, by id.
        voters: The ids of the members that vote.
        required_index: A committed entry that every node has had enough time to apply, or 0.
    """

    def __init__(self, reports: Sequence[Report], required_index: int = 0) -> None:
        self.required_index = required_index
        self.reports = reports
        self.responding = [report for report in reports if not report.get("error")]
        self.best: Report = most_authoritative(reports) or {}
        self.leader: Report = self.best if self.best.get("role") == "leader" else {}
        self.members: dict[str, Report] = {member["id"]: member for member in self.best.get("members", ())}
        self.voters = [name for name, member in self.members.items() if member["role"] == "voter"]

    def name_at(self, endpoint: str) -> str:
        """Return the id of the member with this client address, or ""."""
        return next((name for name, member in self.members.items() if member["client"] == endpoint), "")

    def name_of(self, report: Report) -> str:
        """Return the id of a report's node or, if that is unknown, its endpoint."""
        return str(report.get("node") or self.name_at(report["endpoint"]) or report["endpoint"])

    def covers(self, names: Iterable[str]) -> bool:
        """Return whether all these nodes were queried."""
        return set(names) <= {self.name_of(report) for report in self.reports}

    def has_leader(self) -> bool:
        """Return whether any node knows a leader.

        A node that cannot campaign keeps reporting a dead leader, so it counts only if that one was not queried.
        """
        claims = [report for report in self.responding if report.get("leader")]
        return any(each.get("role") not in NON_VOTING_ROLES or not self.covers([each["leader"]]) for each in claims)

    def is_former(self, report: Report) -> bool:
        """Return whether an unresponsive endpoint belongs to no current member, as after a node was removed."""
        return bool(report.get("error") and self.members and not self.name_at(report["endpoint"]))


def holds_only_a_backup(report: Report) -> bool:
    """Return whether a node was restored and is not admitted yet. Its log index says nothing about the others'."""
    return report.get("restore_blocked_by") is not None


def most_authoritative(reports: Sequence[Report]) -> Report | None:
    """Return the most authoritative report of the membership, or None if no report has one.

    Leaders come first, then the highest term, then the highest commit index. Restored nodes that are not admitted yet
    come last, because their terms are random.
    """
    candidates = [report for report in reports if report.get("members")]
    candidates = [report for report in candidates if not holds_only_a_backup(report)] or candidates
    leaders = [report for report in candidates if report["role"] == "leader"]
    return max(leaders or candidates, key=lambda report: (report["term"], report["commit_index"]), default=None)


def describe_error(report: Report) -> str:
    """Describe the `error` in a node's status, as a phrase that follows the node's name."""
    _, _, why = str(report["error"]).partition(f"{report['endpoint']} ")
    return NO_RESPONSE if not why or classify(why) in (Reason.UNREACHABLE, Reason.NO_RESPONSE) else why


def describe_divergence(statuses: Iterable[Report]) -> str:
    """Describe the latest log index at which nodes of one cluster had different states, or return "" if none did."""
    nodes: dict[tuple[int, str], dict[str, set[str]]] = defaultdict(lambda: defaultdict(set))
    for status in statuses:
        for index, state_hash in _samples(status):
            if index and status.get("cluster_id"):
                nodes[index, status["cluster_id"]][state_hash].add(status["node"])
    for (index, _), by_hash in sorted(nodes.items(), reverse=True):
        if len(by_hash) > 1:
            groups = "; ".join(f"{state_hash} on {', '.join(sorted(names))}" for state_hash, names in by_hash.items())
            return f"the nodes have diverged at index {index} (state hash {groups})"
    return ""


def _samples(status: Report) -> Iterator[tuple[int, str]]:
    if status.get("state_hash"):
        yield status["last_applied"], status["state_hash"]
    if status.get("minute_hash"):
        yield status["minute_hash"]
    yield from status.get("recent_hashes") or ()
