"""zraft-cli health, and the diagnosis of node statuses that `status` and `top` share with it."""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from typing import Any, NamedTuple

import click

from zraft.cli.shared.program import ExitStatus, Failure, describe_error, leader_in, require_response
from zraft.cli.shared.session import CliSession, SessionCommand
from zraft.errors import OutcomeUnknown, Unavailable

Report = Mapping[str, Any]

_NO_CLUSTER_ID = "0" * 16
MAX_LAG_ENTRIES = 10_000
"""A node is reported as lagging when it has more than this many committed entries left to apply."""
QUOTA_WARNING_PERCENT = 80


class Members(NamedTuple):
    """The cluster's membership. Both fields are empty if no node knows it.

    Attributes:
        clients: Maps member IDs to client addresses.
        best: The status that the membership came from, preferably the leader's.
    """

    clients: Mapping[str, str]
    best: Report

    def name_at(self, endpoint: str) -> str:
        """Return the id of the member at this address, or ""."""
        return next((name for name, client in self.clients.items() if client == endpoint), "")

    def is_cut_off(self, report: Report) -> bool:
        """Return whether a leader exists but has lost contact with this node."""
        unheard = [member["id"] for member in self.best.get("members", ()) if member.get("active") is False]
        return self.best.get("role") == "leader" and (not report.get("leader") or report["node"] in unheard)


def members_in(reports: Sequence[Report]) -> Members:
    from zraft.client.survey import most_authoritative

    best = most_authoritative(reports) or {}
    return Members({member["id"]: member["client"] for member in best.get("members", ())}, best)


def current_members(reports: Sequence[Report]) -> list[Report]:
    """Return the statuses of the current members that responded. Raises Failure if no node responded.

    Removed nodes are skipped, because a configuration file may still list them.
    """
    require_response(reports)
    members = members_in(reports).clients
    alive = [report for report in reports if not report.get("error")]
    return [report for report in alive if report["node"] in members] or alive


def is_former(report: Report, members: Members) -> bool:
    """Return whether an unresponsive endpoint belongs to no current member, as after a node was removed."""
    return bool(report.get("error") and members.clients and not members.name_at(report["endpoint"]))


def node_problems(report: Report, members: Members) -> str:
    """Describe a node's problems, or return "" if it is healthy."""
    if is_former(report, members):
        return f"{report['endpoint']} is not the address of a member"
    if report.get("error"):
        name = members.name_at(report["endpoint"]) or report["endpoint"]
        stalled = members.best.get("stalled_peers", {}).get(name)
        return f"{name} {_stall_text(stalled) if stalled else describe_error(report)}"
    stalled = [name for name, actor in (report.get("actors") or {}).items() if actor.get("stalled")]
    problems = [_stall_text(stalled)] if stalled else []
    in_same_cluster = members.clients and report.get("cluster_id") == members.best.get("cluster_id")
    if report.get("disk_full"):
        problems.append("has a full disk")
    if report.get("role") == "recovering" or report.get("loading"):
        problems.append("is loading its data")
    if report.get("role") == "joining" and not report.get("members"):
        problems.append("is waiting to be added to a cluster")
    elif report.get("role") == "removed" or (in_same_cluster and report["node"] not in members.clients):
        problems.append("is not a member")
    elif not problems and members.is_cut_off(report):
        problems.append("has no working connection to the leader")
    behind = (members.best.get("commit_index") or 0) - (report.get("last_applied") or 0)
    if behind > MAX_LAG_ENTRIES and not problems:
        problems.append(f"is {behind:,} entries behind")
    if (report.get("access") or {}).get("trouble"):
        problems.append("cannot load its access list (see its log)")
    if report.get("faults"):
        problems.append("has faults that zraft-chaos injected")
    return f"{report['node']} {' and '.join(problems)}" if problems else ""


def _stall_text(actors: Sequence[str]) -> str:
    return f"has a stalled {', '.join(actors)}"


def clusters_in(reports: Sequence[Report]) -> Mapping[str, list[str]]:
    found: dict[str, list[str]] = {}
    for report in reports:
        cluster = report.get("cluster_id")
        if cluster and cluster != _NO_CLUSTER_ID:
            found.setdefault(cluster, []).append(report["node"])
    return found


def cluster_problems(reports: Sequence[Report]) -> list[str]:
    """Return one line per problem: cluster-wide problems first, then those of each node."""
    from zraft.client.divergence import describe_divergence

    clusters = clusters_in(reports)
    lines = [divergence] if (divergence := describe_divergence(reports)) else []
    if len(clusters) > 1:
        parts = [f"{', '.join(nodes)} of cluster {cluster}" for cluster, nodes in clusters.items()]
        lines.append(f"these endpoints belong to {len(clusters)} clusters: {'; '.join(parts)}")
    fingerprints = {report["access"]["fingerprint"] for report in reports if report.get("access")}
    if len(fingerprints) > 1:
        lines.append("the nodes have different access lists: copy the same `clients` file to each")
    leaders = {report.get("leader") for report in reports} - {None, ""}
    started = [
        report for report in reports if not report.get("error") and report.get("role") not in ("joining", "removed")
    ]
    if not leaders and started:
        is_new = not any(report.get("last_index") for report in started)
        needed = "all members are up, which the first election requires" if is_new else "a quorum is available"
        lines.append(f"no leader: reads and writes fail until {needed}")
    elif is_read_only(reports):
        lines.append(READ_ONLY)
    if warning := quota_warning(members_in(reports).best):
        lines.append(warning)
    members = members_in(reports)
    return lines + [line for report in reports if (line := node_problems(report, members))]


def quota_warning(report: Report) -> str:
    """Return a warning if a node's status shows that the store is nearly full, or else ""."""
    used, quota = report.get("store_bytes", 0), report.get("quota_bytes")
    if not quota or 100 * used < QUOTA_WARNING_PERCENT * quota:
        return ""
    consequence = ", so writes that grow it fail" if used >= quota else ""
    return (
        f"the store uses {100 * used // quota}% of its quota ({used:,} of {quota:,} bytes){consequence}: "
        "delete keys, or raise `quota_bytes`"
    )


READ_ONLY = "writes fail: no quorum of members is reachable and has free disk space"


def is_read_only(reports: Sequence[Report]) -> bool:
    """Return whether there is a leader but no quorum that can persist entries. False unless all voters were queried."""
    leader = leader_in(reports)
    voters = [member for member in (leader or {}).get("members", ()) if member["role"] == "voter"]
    asked = {report["endpoint"] for report in reports}
    if not {member["client"] for member in voters} <= asked:
        return False
    storing = {report["node"] for report in reports if not report.get("error") and not report.get("disk_full")}
    return 2 * sum(member["id"] in storing for member in voters) <= len(voters) > 0


@click.command("health", cls=SessionCommand)
@click.pass_obj
def health_command(session: CliSession) -> None:
    """Check the cluster's health and list any problems.

    Performs a linearizable read and queries the status of every member, or with -e only of those nodes.

    Exit status: 0 healthy; 1 available but degraded; 3 unavailable.

    Example: zraft-cli health || mail -s "zraft needs help" admin
    """
    with session.connect() as client:
        reports = session.status_of(client)
        if not session.as_json:
            require_response(reports)
        try:
            client.revision()
            outage = ""
        except (Unavailable, OutcomeUnknown) as error:
            outage = str(error)
    if not outage and is_read_only(reports):
        outage = READ_ONLY
    if not session.endpoint:
        members = members_in(reports)
        reports = [report for report in reports if not is_former(report, members)]
    troubles = [line for line in cluster_problems(reports) if line != outage]
    leader = (leader_in(reports) or {}).get("node")
    well = [] if outage or troubles else [f"all is well: {', '.join(report['node'] for report in reports)}"]
    session.print(
        {"serves": not outage, "healthy": bool(well), "troubles": troubles, "leader": leader},
        "\n".join(troubles + well) or None,
    )
    if outage:
        raise Failure(f"the cluster is unavailable: {outage}", ExitStatus.UNAVAILABLE)
    click.get_current_context().exit(ExitStatus.FAILED if troubles else ExitStatus.DONE)
