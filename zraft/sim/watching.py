"""A watch workload that checks that every committed change is delivered exactly once and in order."""

from __future__ import annotations

from math import inf
from random import Random
from typing import Any

from zraft.client.core.core import ClientCore
from zraft.client.watch import WatchPosition
from zraft.errors import Compacted
from zraft.protocol.query_schema import WatchDetails
from zraft.sim.reference import KeyChange
from zraft.sim.shared import Shared
from zraft.sim.violation import Violation

INVARIANT = "a watch delivers every change once"


class SimWatch:
    """Watches all keys through a client that also reads and writes. `delivered` counts the changes received."""

    def __init__(self, shared: Shared, name: str, core: ClientCore) -> None:
        self._shared = shared
        self._name = name
        self._core = core
        self._details = Random(f"watch {shared.seed} {name}").choice(
            (None, WatchDetails(), WatchDetails(previous=True))
        )
        self._begin()

    def _begin(self) -> None:
        self.delivered = 0
        self._is_outdated = False
        self._position = WatchPosition(b"", True, 0, self._details)
        self._request_changes()

    def move(self, shared: Shared) -> None:
        """Switch to a new cluster. The old watch must fail with Compacted, after which a new one starts."""
        self._shared = shared
        self._is_outdated = True

    def _request_changes(self) -> None:
        self._core.submit(self._position.next_request(), inf, self._on_batch)

    def _on_batch(self, batch: Any, error: Exception | None) -> None:
        if self._is_outdated:
            if not isinstance(error, Compacted):
                raise Violation(INVARIANT, f"{self._name} resumed in another cluster after {self.delivered} changes")
            self._begin()
            return
        if error is not None:  # runs are too short to trigger history compaction
            raise Violation(INVARIANT, f"{self._name} after {self.delivered} changes: {error}")
        self._position.take(batch)
        changes = self._shared.invariants.reference.changes
        while (change := self._position.next()) is not None:
            wanted = changes[self.delivered] if self.delivered < len(changes) else KeyChange(0, b"", None, None)
            before = wanted.previous if change.previous is None else change.previous.value  # it is optional
            if KeyChange(change.revision, change.key, change.value, before) != wanted:
                raise Violation(INVARIANT, f"{self._name} received {change}; expected {wanted}")
            self.delivered += 1
        if self.delivered < len(changes) and changes[self.delivered].revision <= self._position.revision:
            advanced = f"{self._name} advanced to revision {self._position.revision}"
            raise Violation(INVARIANT, f"{advanced} but missed {changes[self.delivered]}")
        self._request_changes()
