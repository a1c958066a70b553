"""zraft-cli finalize-upgrade."""

import click

from zraft.cli.shared.program import ExitStatus, Failure, note
from zraft.cli.shared.session import CliSession, SessionCommand
from zraft.diagnosis import ClusterView, diagnose
from zraft.diagnosis.problems import version_notices


@click.command("finalize-upgrade", cls=SessionCommand, short_help="Enable new features after an upgrade.")
@click.pass_obj
def finalize_upgrade_command(session: CliSession) -> None:
    """Raise the cluster's feature level after a rolling upgrade. This cannot be undone.

    Every member must be running the new version. Afterwards older versions can neither join the cluster nor open its
    data, so make a backup first. If the cluster already has the highest level, nothing changes.
    """
    with session.connect() as client:
        level = client.finalize_upgrade()
        cluster = session.survey(client, all_members=True)
    _require_finalized(cluster, level)
    for problem in diagnose(cluster):
        if problem.name in ("quota_nearly_full", "too_many_leases", "volume_too_small"):
            note(f"warning: {problem}")
    for notice in version_notices(cluster):  # versions can share a feature level
        note(f"warning: {notice}")
    if cluster.missing or not cluster.members:
        note(f"warning: could not check the version and the volume of {', '.join(cluster.missing) or 'any member'}")
    session.print({"feature_level": level}, f"the cluster is at feature level {level}")


def _require_finalized(cluster: ClusterView, level: int) -> None:
    """Raise Failure if a member supports a higher level. A leader that was not upgraded reports success at its own."""
    supported = {
        member["id"]: member["feature_level"]
        for report in cluster.responding_members
        for member in report.get("members", ())
        if member["id"] == report["node"]
    }
    if max(supported.values(), default=level) > level:
        older = ", ".join(node for node, highest in supported.items() if highest <= level) or "the leader"
        raise Failure(f"the cluster stays at feature level {level}: upgrade {older}, and try again", ExitStatus.FAILED)
