"""Derives a node's liveness and readiness from its status."""

from __future__ import annotations

from zraft.bus.status_gatherer import DISK_OWNERS
from zraft.status import NodeStatus


def why_not_alive(missing: set[str]) -> str:
    """Return why the node needs a restart, or "". A restart would not fix a lost quorum or a hung disk."""
    stuck = sorted(missing - DISK_OWNERS)
    return f"{', '.join(stuck)} did not respond within 2 s" if stuck else ""


def why_not_ready(status: NodeStatus, missing: set[str]) -> str:
    """Return why the node cannot serve requests, or "". Having a leader implies that there is a quorum."""
    if stalled := [name for name, actor in status.get("actors", {}).items() if actor["stalled"]]:
        return f"stalled: {', '.join(stalled)}"
    if stuck := why_not_alive(missing):
        return stuck
    role = status.get("role")
    if role == "recovering":
        return "recovering data from disk"
    if role in ("joining", "removed"):
        return "waiting to be added to a cluster" if role == "joining" else "the node was removed from the cluster"
    if status.get("loading"):
        return "loading a snapshot"
    if status.get("disk_full"):
        return "the disk is full"
    if not status.get("leader"):
        return "no leader: a majority of the members is unreachable, or an election is in progress"
    return ""
