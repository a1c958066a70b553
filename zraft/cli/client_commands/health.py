"""What is wrong with a cluster, in words, from the statuses of its nodes; and zraft-cli health."""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from typing import Any, NamedTuple

import click

from zraft.cli.shared.program import ExitStatus, Failure, leader_in, need_answer, why_silent
from zraft.cli.shared.session import Session, SessionCommand
from zraft.errors import OutcomeUnknown, Unavailable

Report = Mapping[str, Any]

_FOUNDED_NOWHERE = "0" * 16
BEHIND_ENTRIES = 10_000
"""A node that has not applied so many committed entries needs attention."""


class Members(NamedTuple):
    """The members, id -> address for clients, and the status of the node that names them: the leader's if there is one.
    Both are empty if no node knows any."""

    clients: Mapping[str, str]
    best: Report

    def name_at(self, endpoint: str) -> str:
        """Return the id of the member at this address, or ""."""
        return next((name for name, client in self.clients.items() if client == endpoint), "")

    def is_cut_off(self, report: Report) -> bool:
        """Return whether there is a leader, and this node and it do not hear from each other."""
        unheard = [member["id"] for member in self.best.get("members", ()) if member.get("active") is False]
        return self.best.get("role") == "leader" and (not report.get("leader") or report["node"] in unheard)


def members_in(reports: Sequence[Report]) -> Members:
    from zraft.client.survey import who_knows_best

    best = who_knows_best(reports) or {}
    return Members({member["id"]: member["client"] for member in best.get("members", ())}, best)


def present_members(reports: Sequence[Report]) -> list[Report]:
    """Return the statuses of the members that answer: a configuration may name nodes that were removed since. Ends the
    program if none answers."""
    need_answer(reports)
    members = members_in(reports).clients
    alive = [report for report in reports if not report.get("error")]
    return [report for report in alive if report["node"] in members] or alive


def is_former(report: Report, members: Members) -> bool:
    """Return whether this is a silent address that no member has: configurations may name nodes that were removed."""
    return bool(report.get("error") and members.clients and not members.name_at(report["endpoint"]))


def trouble_of(report: Report, members: Members) -> str:
    """Return what is wrong with one node, or ""."""
    if is_former(report, members):
        return f"{report['endpoint']} is no member's address"
    if report.get("error"):
        name = members.name_at(report["endpoint"]) or report["endpoint"]
        stalled = members.best.get("stalled_peers", {}).get(name)
        return f"{name} {_stall_text(stalled) if stalled else why_silent(report)}"
    stalled = [name for name, actor in (report.get("actors") or {}).items() if actor.get("stalled")]
    words = [_stall_text(stalled)] if stalled else []
    is_of_cluster = members.clients and report.get("cluster_id") == members.best.get("cluster_id")
    if report.get("disk_full"):
        words.append("has a full disk")
    if report.get("role") == "recovering" or report.get("loading"):
        words.append("loads its data")
    if report.get("role") == "joining" and not report.get("members"):
        words.append("waits to be added to a cluster")
    elif report.get("role") == "removed" or (is_of_cluster and report["node"] not in members.clients):
        words.append("is no member")
    elif not words and members.is_cut_off(report):
        words.append("has no working connection to the leader")
    behind = (members.best.get("commit_index") or 0) - (report.get("last_applied") or 0)
    if behind > BEHIND_ENTRIES and not words:
        words.append(f"is {behind:,} entries behind")
    if (report.get("access") or {}).get("trouble"):
        words.append("cannot use its file of clients, as its log says")
    if report.get("faults"):
        words.append("has faults that zraft-chaos injected")
    return f"{report['node']} {' and '.join(words)}" if words else ""


def _stall_text(actors: Sequence[str]) -> str:
    return f"has a stalled {', '.join(actors)}"


def clusters_in(reports: Sequence[Report]) -> Mapping[str, list[str]]:
    found: dict[str, list[str]] = {}
    for report in reports:
        cluster = report.get("cluster_id")
        if cluster and cluster != _FOUNDED_NOWHERE:
            found.setdefault(cluster, []).append(report["node"])
    return found


def troubles_in(reports: Sequence[Report]) -> list[str]:
    """Return what is wrong with the nodes together, then with each, one line each."""
    clusters = clusters_in(reports)
    lines = []
    if len(clusters) > 1:
        parts = [f"{', '.join(nodes)} of cluster {cluster}" for cluster, nodes in clusters.items()]
        lines.append(f"these endpoints belong to {len(clusters)} clusters: {'; '.join(parts)}")
    lists = {report["access"]["fingerprint"] for report in reports if report.get("access")}
    if len(lists) > 1:
        lines.append("the nodes do not let in the same clients: copy the same file `clients` to each")
    leaders = {report.get("leader") for report in reports} - {None, ""}
    started = [
        report for report in reports if not report.get("error") and report.get("role") not in ("joining", "removed")
    ]
    if not leaders and started:
        is_new = not any(report.get("last_index") for report in started)
        needed = "all members answer, as the first election needs" if is_new else "a majority of the members answers"
        lines.append(f"no node leads: reads and writes fail until {needed}")
    elif is_read_only(reports):
        lines.append(READ_ONLY)
    members = members_in(reports)
    return lines + [line for report in reports if (line := trouble_of(report, members))]


READ_ONLY = "writes fail: no majority of the members answers and has space on its disk"


def is_read_only(reports: Sequence[Report]) -> bool:
    """Return whether there is a leader, but too few members can store what it sends them. False if not all of them were
    asked."""
    leader = leader_in(reports)
    voters = [member for member in (leader or {}).get("members", ()) if member["role"] == "voter"]
    asked = {report["endpoint"] for report in reports}
    if not {member["client"] for member in voters} <= asked:
        return False
    storing = {report["node"] for report in reports if not report.get("error") and not report.get("disk_full")}
    return 2 * sum(member["id"] in storing for member in voters) <= len(voters) > 0


@click.command("health", cls=SessionCommand)
@click.pass_obj
def health_command(session: Session) -> None:
    """Say whether the cluster serves, and what is wrong with it.

    Asks a majority, as a read does, and all members for their status; with -e only the nodes there.

    Exit status: 0 all is well; 1 the cluster serves, but something is wrong; 3 it does not serve.

    Example: zraft-cli health || mail -s "zraft needs help" admin
    """
    with session.connect() as client:
        reports = session.status_of(client)
        if not session.as_json:
            need_answer(reports)
        try:
            client.revision()
            refusal = ""
        except (Unavailable, OutcomeUnknown) as error:
            refusal = str(error)
    if not refusal and is_read_only(reports):
        refusal = READ_ONLY
    if not session.endpoint:
        members = members_in(reports)
        reports = [report for report in reports if not is_former(report, members)]
    troubles = [line for line in troubles_in(reports) if line != refusal]
    leader = (leader_in(reports) or {}).get("node")
    well = [] if refusal or troubles else [f"all is well: {', '.join(report['node'] for report in reports)}"]
    session.print(
        {"serves": not refusal, "healthy": bool(well), "troubles": troubles, "leader": leader},
        "\n".join(troubles + well) or None,
    )
    if refusal:
        raise Failure(f"the cluster does not serve: {refusal}", ExitStatus.NO_ANSWER)
    click.get_current_context().exit(ExitStatus.NO if troubles else ExitStatus.DONE)
