"""Compares the state hashes in the statuses of several nodes."""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Iterable, Iterator, Mapping
from typing import Any


def describe_divergence(statuses: Iterable[Mapping[str, Any]]) -> str:
    """Describe the latest log index at which nodes of one cluster had different states, or return "" if none did."""
    nodes: dict[tuple[int, str], dict[str, set[str]]] = defaultdict(lambda: defaultdict(set))
    for status in statuses:
        for index, state_hash in _samples(status):
            if index and status.get("cluster_id"):
                nodes[index, status["cluster_id"]][state_hash].add(status["node"])
    for (index, _), by_hash in sorted(nodes.items(), reverse=True):
        if len(by_hash) > 1:
            groups = "; ".join(f"{state_hash} on {', '.join(sorted(names))}" for state_hash, names in by_hash.items())
            return f"the nodes have diverged at index {index} (state hash {groups})"
    return ""


def _samples(status: Mapping[str, Any]) -> Iterator[tuple[int, str]]:
    if status.get("state_hash"):
        yield status["last_applied"], status["state_hash"]
    if status.get("minute_hash"):
        yield status["minute_hash"]
    yield from status.get("recent_hashes") or ()
