"""Decides whether the quorum survives without one node."""

from __future__ import annotations

from collections.abc import Collection, Sequence

from zraft.diagnosis.problems import Problem
from zraft.diagnosis.view import ClusterView


def why_not_stop(node: str, cluster: ClusterView, problems: Sequence[Problem]) -> str:
    """Return why writes would block without `node`, or "" if a quorum of ready voters remains.

    `cluster` must include the leader, and `problems` must be its diagnosis.
    """
    unready = [problem for problem in problems if problem.unready and problem.node != node]
    cluster_id = cluster.best.get("cluster_id")
    ours = {report["node"] for report in cluster.responding if report.get("cluster_id") == cluster_id}
    ready = ours - {node} - {problem.node for problem in unready}
    change = cluster.best.get("change") or {}
    if not change.get("joint"):
        electorates = [[name for name, member in cluster.members.items() if member["role"] == "voter"]]
    elif "outgoing_voters" in cluster.best:
        electorates = [change["target"], cluster.best["outgoing_voters"]]
    else:  # an older leader does not report the previous voters
        return "a membership change is in progress: wait for it"
    for voters in electorates:
        if shortfall := _shortfall(voters, ready):
            causes = [problem.message for problem in unready if problem.node in voters]
            return "; ".join([shortfall, *causes])
    return ""


def _shortfall(voters: Collection[str], ready: Collection[str]) -> str:
    needed, remaining = len(voters) // 2 + 1, sum(voter in ready for voter in voters)
    if remaining >= needed:
        return ""
    return f"the quorum needs {needed} of the voters {', '.join(voters)}, but only {remaining} would be ready"
