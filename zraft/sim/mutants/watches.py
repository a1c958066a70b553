"""Deliberate bugs in watches."""

from __future__ import annotations

from typing import Any

from zraft.actors.applier.watches import Watches
from zraft.client.watch import WatchPosition
from zraft.sim.mutants.mutant import instead_of, mutant
from zraft.statemachine.history import ChangeBatch, History


@mutant("watch-answers-too-far", "every-change-once")
@instead_of(History, "since")
def _responds_too_far(original: Any, self: History, *arguments: Any) -> ChangeBatch:
    """Omits changes from a watch response but still reports its full revision."""
    batch = original(self, *arguments)
    return ChangeBatch(batch.changes[:3], batch.revision)


@mutant("watch-repeats", "every-change-once")
@instead_of(WatchPosition, "take")
def _repeats(original: Any, self: WatchPosition, batch: Any) -> None:
    """Resumes a watch from a revision that has already been delivered."""
    before = self._next_since
    original(self, batch)
    self._next_since = before + 1 if batch.revision - before > 5 else batch.revision


@mutant("watch-forgets-what-a-snapshot-brought", "every-change-once")
@instead_of(History, "load")
def _forgets_snapshots(original: Any, self: History, runs: Any) -> None:
    """Ignores the change history in a loaded snapshot."""
    self.begin = runs[-1].last if runs else self.begin


@mutant("watch-sleeps", "every-change-once")
@instead_of(Watches, "_find_changed")
def _sleeps(original: Any, self: Watches, machine: Any) -> None:
    """Never wakes the watches that a change affects."""
    self._seen = machine.revision
