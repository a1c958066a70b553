"""zraft-cli status and leader."""

import shutil
import sys
import time
from contextlib import suppress

import click

from zraft.cli.shared import output
from zraft.cli.shared.program import ExitStatus, Failure, note
from zraft.cli.shared.session import CliSession, SessionCommand, SessionGroup, require_response
from zraft.client.survey import STATUS_SECONDS
from zraft.diagnosis import ClusterView, FailedReport, Report, diagnose
from zraft.diagnosis.rates import served_reads
from zraft.errors import Unavailable
lazy from zraft.client.sync import Client

# Scripts select columns by position, so new ones go last.
COLUMNS = {
    "NODE": "node",
    "ROLE": "role",
    "TERM": "term",
    "LEADER": "leader",
    "COMMIT": "commit_index",
    "APPLIED": "last_applied",
    "LAST": "last_index",
    "REVISION": "revision",
    "STATE": "state_hash",
    "PID": "pid",
    "NOTE": "note",
    "VERSION": "version",
    "READS": "reads",
    "WATCHES": "client_watches",
}
MIN_TERMINAL_WIDTHS = {"PID": 100, "READS": 120, "WATCHES": 120}


@click.command("status", cls=SessionCommand, short_help="Print the status of each node.")
@click.pass_obj
def status_command(session: CliSession) -> None:
    """Print the status of each node. Exits with status 3 if no node responds.

    Queries all current members, or with -e only those nodes. Problems are reported on stderr and, if stdout is not a
    terminal, also in a NOTE column. READS counts the reads that the node has served since it started, and WATCHES the
    watches that it holds. A terminal shows these two from 120 columns, and the PID from 100.
    """
    with session.connect() as client:
        cluster = session.survey(client)
    problems = diagnose(cluster)
    columns = list(COLUMNS)
    if sys.stdout.isatty():
        columns.remove("NOTE")  # it exists so that grepping for a node also shows its problems
        width = shutil.get_terminal_size().columns
        columns = [column for column in columns if width >= MIN_TERMINAL_WIDTHS.get(column, 0)]
    rows = []
    for report in cluster.reports:
        cells = _cells(report, cluster)
        cells["note"] = "; ".join(each.message for each in problems if each.node == cluster.name_of(report)) or None
        rows.append([output.shown(cells.get(COLUMNS[column])) for column in columns])
    session.print_table(cluster.statuses, columns, rows)
    require_response(cluster)
    for problem in problems:
        note(str(problem))
    leader = cluster.leader
    available = leader.get("available_feature_level") or 0
    if available > leader.get("feature_level", 0):
        note(
            f"feature level {available} is available (now {leader['feature_level']}): `zraft-cli finalize-upgrade` "
            "enables it, after which a rollback is not possible"
        )


def _cells(report: Report | FailedReport, cluster: ClusterView) -> dict[str, object]:
    """Return a node's table cells by field, abbreviated on a terminal to fit 80 columns."""
    on_terminal = sys.stdout.isatty()
    if isinstance(report, FailedReport):
        return {"node": cluster.name_of(report) if on_terminal else report.endpoint, "role": "no answer"}
    cells = {**report, "reads": served_reads(report)}
    if on_terminal:
        cells["state_hash"] = (report.get("state_hash") or "")[:6]
        cells["version"] = (report.get("version") or "").replace(".dev0", "dev")  # the same version, by PEP 440
    return cells


@click.group("leader", cls=SessionGroup)
def leader_group() -> None:
    """Manage the cluster's leadership."""


@leader_group.command("transfer")
@click.argument("node", required=False)
@click.pass_obj
def leader_transfer_command(session: CliSession, node: str | None) -> None:
    """Transfer leadership and print the new leader. NODE defaults to the most up-to-date follower."""
    deadline = time.monotonic() + session.timeout
    with session.connect() as client:
        before = ClusterView(client.status(all_members=True)).leader
        if before and before["node"] == node:
            raise Failure(f"{node} is already the leader", ExitStatus.FAILED)
        client.transfer_leadership(node)
        leader = _wait_for_leader(client, node, before.get("term", 0), deadline)
    result = {"leader": leader["node"], "term": leader["term"]}
    session.print(result, f"{leader['node']} leads, term {leader['term']}")


def _wait_for_leader(client: Client, wanted: str | None, term_before: int, deadline: float) -> Report:
    """Wait for a leader with a higher term than `term_before`. Raises Failure at the monotonic `deadline`."""
    while True:
        leader = ClusterView(client.status(all_members=True)).leader
        if leader and leader["term"] > term_before and wanted in (None, leader["node"]):
            return leader
        if time.monotonic() >= deadline:
            goal = f"{wanted} was not elected" if wanted else "no new leader was elected"
            raise Failure(f"leadership transfer timed out: {goal}", ExitStatus.UNAVAILABLE)
        if not leader:
            route_to_leader(client)
        time.sleep(0.05)


def route_to_leader(client: Client) -> None:
    """Make the client find a route to the leader. If that is through a follower, `status` then uses it too."""
    with suppress(Unavailable):
        client.revision(timeout=STATUS_SECONDS)
