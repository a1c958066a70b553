"""What a client knows about the feature level of its cluster.

Responses do not carry the level. A call that has a faster form at some level therefore tries that form, and falls back
if it is rejected. The rejection is remembered for a while, so that other calls do not pay for it again. A wrong guess
costs a request, but never changes a result.
"""

from __future__ import annotations

from collections.abc import Callable

from zraft.protocol.levels import HIGHEST_LEVEL

RECHECK_SECONDS = 10.0
"""How long a rejection is remembered, and so how soon a running client notices `finalize-upgrade`."""


class ClusterLevel:
    """The feature levels that the cluster has recently rejected. A client shares it with its namespaces."""

    def __init__(self, clock: Callable[[], float]) -> None:
        self._clock = clock
        self._recheck_at: dict[int, float] = {}

    def may_have(self, level: int) -> bool:
        """Whether a request that needs `level` is worth trying."""
        return level not in self._recheck_at or self._clock() >= self._recheck_at[level]

    def note_below(self, level: int) -> None:
        """Record that the cluster has rejected a request because it needs `level`."""
        self._recheck_at.update(dict.fromkeys(range(level, HIGHEST_LEVEL + 1), self._clock() + RECHECK_SECONDS))
