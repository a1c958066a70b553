"""Checks beforehand whether a change would lower the cluster's quota below its usage, which blocks growing writes."""

from collections.abc import Mapping

import click

from zraft.cli.shared.program import ExitStatus, Failure, note
from zraft.cli.shared.session import CliSession
from zraft.diagnosis import ClusterView, Report

NEW_NODE_SECONDS = 2.0

lower_quota_option = click.option(
    "--lower-quota", is_flag=True, help="Continue even if the cluster's quota falls below its usage."
)


def check_quota(session: CliSession, cluster: ClusterView, voters: Mapping[str, str | None], is_allowed: bool) -> None:
    """Raise Failure if one of `voters` would lower the quota below the usage, unless that `is_allowed`.

    `voters` are the nodes whose quota will count, each with its client address if the cluster does not know that yet.
    """
    used, quota = cluster.best.get("store_bytes"), cluster.best.get("quota_bytes")
    if is_allowed or not used:
        return
    for node, endpoint in voters.items():
        report = _report_of(node, _survey_of(session, endpoint) if endpoint else cluster)
        if report is None:
            note(f"warning: cannot check the quota of {node}, which does not respond to this client")
            continue
        own = report.get("own_quota_bytes")
        if own is None:
            note(f"warning: cannot check the quota of {node}, which is starting")
        elif own and own < min(used, quota or used):
            sizes = f"{own:,} bytes, but the store uses {used:,}"
            raise Failure(
                f"{node} would lower the quota to {sizes}, so writes that grow it would fail. Nothing was changed: "
                "enlarge its volume or memory, set its `quota_bytes`, or pass --lower-quota",
                ExitStatus.FAILED,
            )


def _survey_of(session: CliSession, endpoint: str) -> ClusterView:
    alone = session._replace(endpoint=(endpoint,), config=None, timeout=min(session.timeout, NEW_NODE_SECONDS))
    with alone.connect() as client:
        return alone.survey(client)


def _report_of(node: str, cluster: ClusterView) -> Report | None:
    return next((report for report in cluster.responding if report["node"] == node), None)
