"""Whether the cluster survives one more failure, by the check of `zraft-cli health --can-stop`.

That check sees a fault once the nodes have noticed it, which takes up to several seconds. A user of the console clicks
faster than that, so here an injected fault counts from the moment at which a node reports its rule.
"""

from collections.abc import Mapping
from copy import copy
from typing import Any

from zraft.diagnosis import ClusterView, Report, failed_nodes, why_not_stop
from zraft.diagnosis.problems import AUXILIARY_ACTORS, Health
from zraft.diagnosis.survivors import survivors_of_lost_quorum
from zraft.diagnosis.view import SILENT_LINK_MS
from zraft.node.faults.inject import in_force
from zraft.web.nodes import thread_of


def risk_of(action: Mapping[str, Any], cluster: ClusterView) -> str:
    """Return why a valid fault action may stop the cluster, or "" if it needs no confirmation."""
    kind, node, leader = action["action"], action.get("node", ""), cluster.leader.get("node")
    if kind in ("heal", "slow_disk") or (kind == "kill" and action["actor"] in AUXILIARY_ACTORS):
        return ""
    if kind == "stall" and not _blocks_node(cluster.responses.get(node, {}), action["actor"]):
        return ""
    if leader is None:
        return "No leader is responding, so the console cannot tell whether the quorum survives this."
    failed = _failed_or_failing(cluster)
    if kind == "cut":  # which takes a follower from the leader, and otherwise matters only in an election
        cluster, peer = copy(cluster), action["peer"]
        cluster.silent_links = cluster.silent_links | {(node, peer): SILENT_LINK_MS}
        node = {node: peer, peer: node}.get(leader, "")
    reason = why_not_stop(node, cluster, failed)
    if not reason and leader in failed:  # the others will need an election
        reason = why_not_stop(leader, cluster, {**failed, node: ""})
    if reason:
        return f"With this fault, {reason}."
    return f"{node} is the leader." if kind == "stall" and node == leader else ""


def headline(cluster: ClusterView, health: Health) -> str:
    """Return the one line that follows the verdict."""
    if health.outage:
        return health.outage
    voters, quorum = len(cluster.voters), len(cluster.voters) // 2 + 1
    if cluster.leader and quorum < voters:
        failed = _failed_or_failing(cluster)
        for node in cluster.voters:
            if reason := why_not_stop(node, cluster, failed):
                causes = "; ".join(failed[voter] for voter in cluster.voters if voter in failed)
                return f"One more failure stops the cluster: {causes or f'without {node}, {reason}'}"
    if health.problems:
        return min(health.problems, key=lambda problem: bool(problem.node) and not problem.unready).message
    failures = "1 failure" if voters - quorum == 1 else f"{voters - quorum} failures"
    tolerance = "Some links do not work." if cluster.missing_links(SILENT_LINK_MS) else f"Tolerates {failures}."
    return f"Quorum is {quorum} of {voters} {'voter' if voters == 1 else 'voters'}. {tolerance}"


def describe_no_leader(cluster: ClusterView) -> str:
    silent = [name for name in cluster.voters if name in cluster.missing]
    if not silent:
        return "There is no leader."
    verb, pronoun = ("is", "it") if len(silent) == 1 else ("are", "them")
    remedy = f" Start {pronoun}." if survivors_of_lost_quorum(cluster) else ""  # not if they hang, or await a restore
    return f"There is no leader, and {', '.join(silent)} {verb} not responding.{remedy}"


def _failed_or_failing(cluster: ClusterView) -> dict[str, str]:
    """Return the `failed_nodes` as they will be once the nodes have noticed all injected faults."""
    failed, leader, links = failed_nodes(cluster), cluster.leader["node"], cluster.missing_links()
    for name, status in cluster.responses.items():
        if stalls := [actor for actor in in_force(status, "stalls") if _blocks_node(status, actor)]:
            failed[name] = f"{name} has a stalled {', '.join(stalls)}"
        elif (name, leader) in links or (leader, name) in links:
            failed[name] = f"{name} has no working connection to the leader"
        elif in_force(status, "disk").keys() & {"full", "fail_sync"}:
            failed[name] = f"{name} cannot write to its disk"
    return failed


def _blocks_node(status: Report, actor: str) -> bool:
    return not AUXILIARY_ACTORS.issuperset(thread_of(status, actor))
