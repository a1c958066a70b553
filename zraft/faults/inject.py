"""Injects faults of links and disks into nodes, from outside.

Rules are plain data, as they are sent (docs/PROTOCOL.md); those of links are peer -> "in" or "out" -> rule. A node
takes the rules that it is sent in place of its active ones. To add faults, combine them with those in its `status`
first, by `combine_links` or `combine_disk`.
"""

from __future__ import annotations

import time
from collections.abc import Mapping, Sequence
from typing import TYPE_CHECKING, Any

from zraft.errors import InvalidRequest, OutcomeUnknown, Unavailable
from zraft.faults.state import ANY_PEER, DIRECTIONS, MAX_STALL_MS

if TYPE_CHECKING:
    from zraft.client.sync import Client

Rule = Mapping[str, Any]
Links = Mapping[str, Mapping[str, Rule]]

CUT: Rule = {"drop": 1}
HEAL: Mapping[str, Any] = {"op": "heal"}

SEND_SECONDS = 5.0
SEND_AGAIN_SECONDS = 0.5


# --- links


def partition(groups: Sequence[Sequence[str]]) -> dict[str, Links]:
    """Return the link rules of each node that cut all links between the groups. Nodes in no group keep all links."""
    return {
        node: {peer: dict.fromkeys(DIRECTIONS, CUT) for other in groups if other is not group for peer in other}
        for group in groups
        for node in group
    }


def isolate() -> Links:
    """Return link rules for a node that cut all its links."""
    return {ANY_PEER: dict.fromkeys(DIRECTIONS, CUT)}


def one_way(peer: str) -> Links:
    """Return link rules for a node by which its frames to `peer` are lost. Those from `peer` arrive."""
    return {peer: {"out": CUT}}


def delay(least_ms: float, most_ms: float, directions: Sequence[str] = DIRECTIONS) -> Links:
    """Return link rules for a node that delay its frames in these directions. 0, 0: no delay."""
    return {ANY_PEER: {direction: {"delay_ms": [least_ms, most_ms]} for direction in directions}}


def drop(share: float, directions: Sequence[str] = DIRECTIONS) -> Links:
    """Return link rules for a node that lose this share (0 to 1) of its frames in these directions."""
    return {ANY_PEER: {direction: {"drop": share} for direction in directions}}


def combine_links(in_force: Links, added: Links) -> dict[str, Any]:
    """Combine active and added link rules. `added` wins where both have a field, but a cut link stays cut."""
    combined: dict[str, Any] = {}
    for peer in dict.fromkeys((*in_force, *added)):
        old, new = _of(in_force, peer), _of(added, peer)
        combined[peer] = {
            direction: _combine_rules(old.get(direction, {}), new.get(direction, {}))
            for direction in DIRECTIONS
            if direction in old or direction in new
        }
    return combined


def _of(links: Links, peer: str) -> Mapping[str, Rule]:
    return links.get(peer, links.get(ANY_PEER, {}))


def _combine_rules(old: Rule, new: Rule) -> dict[str, Any]:
    return {**old, **new, **(CUT if is_cut(old) else {})}


def is_cut(rule: Rule) -> bool:
    """Return whether the rule cuts the link."""
    return bool(rule.get("drop", 0) >= 1)


# --- disks


def combine_disk(in_force: Rule, added: Rule) -> dict[str, Any]:
    """Combine an active and an added disk rule. If both have the same field, `added` wins."""
    return {**in_force, **added}


# --- sending rules


def links_fault(rules: Links) -> dict[str, Any]:
    """Return the request that replaces a node's link rules."""
    return {"op": "links", "rules": rules}


def disk_fault(rule: Rule) -> dict[str, Any]:
    """Return the request that replaces a node's disk rule."""
    return {"op": "disk", **rule}


def stall_fault(actor: str, seconds: float) -> dict[str, Any]:
    """Return the request that blocks an actor's thread. Raises InvalidRequest."""
    if isinstance(seconds, bool) or not isinstance(seconds, int | float) or not 0 <= seconds * 1000 <= MAX_STALL_MS:
        raise InvalidRequest(f"seconds: expected a number from 0 to {MAX_STALL_MS // 1000}, got {seconds!r}")
    return {"op": "stall-actor", "actor": actor, "ms": round(seconds * 1000)}


def in_force(report: Mapping[str, Any], part: str) -> Mapping[str, Any]:
    """Return the active faults of "links", "disk" or "stalls" from a node's status."""
    return (report.get("faults") or {}).get(part) or {}


def send(client: Client, endpoint: str, fault: Mapping[str, Any], timeout_seconds: float = SEND_SECONDS) -> None:
    """Activate a fault of links or disk at the node at `endpoint`. It is active when this returns.

    If the answer is lost, for example because the frontend is killed, the request is repeated, which does no harm.
    Raises InvalidRequest if the node refuses, OutcomeUnknown or Unavailable if it does not answer in time.
    """
    deadline = time.monotonic() + timeout_seconds
    in_doubt = False  # whether an attempt may have activated it
    while True:
        try:
            client.inject_fault(endpoint, fault, timeout=min(SEND_AGAIN_SECONDS, timeout_seconds))
            return
        except (OutcomeUnknown, Unavailable) as error:
            in_doubt = in_doubt or isinstance(error, OutcomeUnknown)
            if time.monotonic() >= deadline:
                if in_doubt and isinstance(error, Unavailable):
                    raise OutcomeUnknown(f"{endpoint} does not answer any more; the fault may be in force") from error
                raise


def survey(endpoints: Sequence[str]) -> dict[str, dict[str, Any]]:
    """Return the status of each node by name: of those at `endpoints`, and of all members that they know. A node that
    does not answer has an `error`, and its `endpoint`."""
    # pyzmq is slow to import, and --help and usage errors do not need it.
    from zraft.client.sync import Client

    with Client(endpoints) as client:
        return by_name(client.status(all_members=True))


def by_name(reports: Sequence[Mapping[str, Any]]) -> dict[str, dict[str, Any]]:
    """Return the statuses of nodes by their names, as far as these are known."""
    names = {member["client"]: member["id"] for report in reports for member in report.get("members") or ()}
    nodes = {report["node"] or names.get(report["endpoint"], ""): report for report in reports}
    return {name: {**nodes[name], "node": name} for name in sorted(nodes) if name}
