"""zraft-cli health."""

from __future__ import annotations

from collections.abc import Sequence

import click

from zraft.cli.shared.program import ExitStatus, Failure, leader_in, require_response
from zraft.cli.shared.session import CliSession, SessionCommand
from zraft.diagnosis import ClusterView, Report, diagnose
from zraft.errors import OutcomeUnknown, Unavailable


def current_members(reports: Sequence[Report]) -> list[Report]:
    """Return the statuses of the current members that responded. Raises Failure if no node responded.

    Removed nodes are skipped, because a configuration file may still list them.
    """
    require_response(reports)
    cluster = ClusterView(reports)
    return [report for report in cluster.responding if report["node"] in cluster.members] or cluster.responding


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
    if not session.endpoint:
        cluster = ClusterView(reports)
        reports = [report for report in reports if not cluster.is_former(report)]
    problems = diagnose(reports)
    outage = outage or next((str(problem) for problem in problems if problem.name == "read_only"), "")
    troubles = [str(problem) for problem in problems if str(problem) != outage]
    well = [] if outage or troubles else [f"all is well: {', '.join(report['node'] for report in reports)}"]
    result = {
        "serves": not outage,
        "healthy": bool(well),
        "troubles": troubles,
        "problems": [problem._asdict() for problem in problems],
        "leader": (leader_in(reports) or {}).get("node"),
    }
    session.print(result, "\n".join(troubles + well) or None)
    if outage:
        raise Failure(f"the cluster is unavailable: {outage}", ExitStatus.UNAVAILABLE)
    click.get_current_context().exit(ExitStatus.FAILED if troubles else ExitStatus.DONE)
