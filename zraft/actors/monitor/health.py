"""Whether a node lives, and whether it is ready to serve, as its status says."""

from __future__ import annotations

from zraft.bus.status_gatherer import DISK_OWNERS
from zraft.status import NodeStatus


def why_not_alive(missing: set[str]) -> str:
    """What a restart of the node would mend; "": nothing. A missing majority or a disk that hangs is no such thing."""
    stuck = sorted(missing - DISK_OWNERS)
    return f"{', '.join(stuck)} did not answer within 2 s" if stuck else ""


def why_not_ready(status: NodeStatus, missing: set[str]) -> str:
    """Why this node cannot serve now; "": it can. It knows a leader only while that reaches a majority."""
    if stalled := [name for name, actor in status.get("actors", {}).items() if actor["stalled"]]:
        return f"stalled: {', '.join(stalled)}"
    if stuck := why_not_alive(missing):
        return stuck
    role = status.get("role")
    if role == "recovering":
        return "it reads its data"
    if role in ("joining", "removed"):
        return "it waits to be added to a cluster" if role == "joining" else "it was removed from the cluster"
    if status.get("loading"):
        return "it loads a snapshot"
    if status.get("disk_full"):
        return "its disk is full"
    if not status.get("leader"):
        return "it knows no leader: a majority of the members is not there, or has not elected one yet"
    return ""
