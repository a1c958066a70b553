"""A client that watches all keys: every change must come once, in order, and as it was committed."""

from __future__ import annotations

from math import inf
from random import Random
from typing import Any

from zraft.client.protocol.core import ClientCore
from zraft.client.watch import WatchPosition
from zraft.errors import Compacted
from zraft.sim.shared import Shared
from zraft.sim.violation import Violation
from zraft.statemachine.query_schema import Details

INVARIANT = "a watch tells every change once"


class SimWatch:
    """A watch of all changes, over the core of a client that reads and writes, too. `told`: how many it was told."""

    def __init__(self, shared: Shared, name: str, core: ClientCore) -> None:
        self._shared = shared
        self._name = name
        self._core = core
        self._details = Random(f"watch {shared.seed} {name}").choice((None, Details(), Details(previous=True)))
        self._begin()

    def _begin(self) -> None:
        self.told = 0
        self._is_outdated = False
        self._position = WatchPosition(b"", True, 0, self._details)
        self._ask()

    def move(self, shared: Shared) -> None:
        """Expect an error: the watch belongs to the former cluster. Then watch this one."""
        self._shared = shared
        self._is_outdated = True

    def _ask(self) -> None:
        self._core.submit(self._position.question(), inf, self._on_news)

    def _on_news(self, news: Any, error: Exception | None) -> None:
        if self._is_outdated:
            if not isinstance(error, Compacted):
                raise Violation(INVARIANT, f"{self._name} goes on in another cluster after {self.told} changes")
            self._begin()
            return
        if error is not None:  # a run has so few changes that none may have been discarded
            raise Violation(INVARIANT, f"{self._name} after {self.told} changes: {error}")
        self._position.take(news)
        changes = self._shared.invariants.reference.changes
        while (change := self._position.next()) is not None:
            wanted = changes[self.told] if self.told < len(changes) else (0, b"", None, None)
            before = None if change.previous is None else change.previous.value  # a node need not remember it
            if (change.revision, change.key, change.value) != wanted[:3] or before not in (None, wanted[3]):
                raise Violation(INVARIANT, f"{self._name} is told {change}; the next one is {wanted}")
            self.told += 1
        if self.told < len(changes) and changes[self.told][0] <= self._position.revision:
            goes_on = f"{self._name} goes on after revision {self._position.revision}"
            raise Violation(INVARIANT, f"{goes_on}, and was not told {changes[self.told]}")
        self._ask()
