"""Derives a node's liveness and readiness from its status."""

from __future__ import annotations

from zraft.bus.status_gatherer import DISK_OWNERS
from zraft.diagnosis import diagnose_self
from zraft.protocol.status import NodeStatus


def why_not_alive(missing: set[str]) -> str:
    """Return why the node needs a restart, or "". A restart would not fix a lost quorum or a hung disk."""
    stuck = sorted(missing - DISK_OWNERS)
    return f"{', '.join(stuck)} did not respond within 2 s" if stuck else ""


def why_not_ready(status: NodeStatus, missing: set[str]) -> str:
    """Return why the node cannot serve requests, or "". Having a leader implies that there is a quorum."""
    problems = [problem for problem in diagnose_self(status) if problem.unready]
    # An actor that did not respond leaves fields missing, which makes every other problem doubtful.
    if (stuck := why_not_alive(missing)) and not any(problem.name == "stalled" for problem in problems):
        return stuck
    return problems[0].message if problems else ""
