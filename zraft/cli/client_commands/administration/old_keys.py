"""zraft-cli auth old-keys: shows whether the keys from before a rotation are still in use."""

from pathlib import Path
from typing import Any

import click

from zraft.cli.shared.program import ExitStatus, Failure
from zraft.cli.shared.session import CliSession, SessionCommand, require_response
from zraft.diagnosis import Report
lazy from zraft.auth.directory import current_key, read_clients

IDLE_SECONDS = 20  # even an idle client sends a request every 10 s


@click.command("old-keys", cls=SessionCommand, short_help="Show whether old keys are still in use.")
@click.argument("directory", metavar="DIR", type=click.Path(path_type=Path))
@click.argument("name", required=False)
@click.pass_obj
def old_keys_command(session: CliSession, directory: Path, name: str | None) -> None:
    """Show when each node last saw the old keys of all clients, or of the client NAME. Requires the admin role.

    IDLE is the time since the latest request, which came from ADDRESS. Without a request, it is the time since the node
    loaded the key.

    Exits with status 0 if the keys can be retired: every node has the access list in DIR, and none has seen them for
    20 s. Otherwise the status is 1, or 3 if a member does not respond. All members are queried, even with -e.
    """
    clients = read_clients(directory)
    if name is not None:
        current_key(directory, clients, name)  # a mistyped name must not look like an unused key
    with session.connect() as client:
        cluster = require_response(session.survey(client, all_members=True))
    uses: list[dict[str, Any]] = [
        {"node": report["node"], **use}
        for report in cluster.responding
        for use in report.get("old_keys") or ()
        if name in (None, use["name"])
    ]
    rows = [(use["node"], use["name"], use["key"], f"{use['idle_seconds']} s", use["address"] or "-") for use in uses]
    session.print_table(uses, ["NODE", "NAME", "OLD KEY", "IDLE", "ADDRESS"], rows)
    if cluster.missing or not cluster.members:
        silent = ", ".join(cluster.missing) or "the members"
        raise Failure(f"{silent} did not respond, and may have seen an old key", ExitStatus.UNAVAILABLE)
    for report in cluster.responding:
        _require_complete(report, directory, clients.fingerprint())
    recent = [use for use in uses if use["idle_seconds"] < IDLE_SECONDS]
    if names := sorted({use["name"] for use in recent if use["address"]}):
        raise Failure(f"old keys were used in the last {IDLE_SECONDS} s: {', '.join(names)}", ExitStatus.FAILED)
    if recent:
        raise Failure(f"it is too early to tell: try again in {IDLE_SECONDS} s", ExitStatus.FAILED)


def _require_complete(report: Report, directory: Path, fingerprint: str) -> None:
    """Raise Failure unless this status shows every use of an old key on its node."""
    node = report["node"]
    if report.get("client_role", "admin") != "admin":
        raise Failure("old keys are shown only to credentials with the admin role", ExitStatus.FAILED)
    access = report.get("access")
    if access and access["fingerprint"] == fingerprint:
        return
    raise Failure(f"{node} has a different access list: copy {directory / 'clients'} to it", ExitStatus.FAILED)
