"""Planting a deliberate bug: code is patched from outside, while a `with` block runs."""

from __future__ import annotations

from collections.abc import Callable, Iterator
from contextlib import ExitStack, contextmanager
from typing import Any, NamedTuple

from zraft.sim.replaced import replaced

Plant = Callable[[Callable[[Any, str, Any], None]], None]


class Mutant(NamedTuple):
    """A deliberate bug. `rule`: the safety rule that it breaks. `plant`: applies it. `needs`: those of `OPTIONAL`
    without which no run finds it, or the scenario "histories"."""

    rule: str
    plant: Plant
    needs: tuple[str, ...]


OPTIONAL = ("watchers", "accounts", "lease_holders", "programs", "large_bytes")
"""Options of a run that change its course. Only mutants that need them have them, so that the others keep their seeds
when there are more such options."""


MUTANTS: dict[str, Mutant] = {}


def mutant(name: str, rule: str, needs: tuple[str, ...] = ()) -> Callable[[Plant], Plant]:
    """Register a mutant."""

    def register(plant: Plant) -> Plant:
        MUTANTS[name] = Mutant(rule, plant, needs)
        return plant

    return register


def instead_of(owner: Any, attribute: str) -> Callable[[Callable[..., Any]], Plant]:
    """Make a `plant` of a function that takes the place of another one, and gets that as its first argument."""

    def convert(function: Callable[..., Any]) -> Plant:
        def plant(patch: Callable[[Any, str, Any], None]) -> None:
            original = vars(owner)[attribute]
            patch(owner, attribute, lambda *arguments, **named: function(original, *arguments, **named))

        return plant

    return convert


@contextmanager
def planted(name: str) -> Iterator[None]:
    """Apply a mutant while the block runs; "": none. Raises KeyError for an unknown name."""
    with ExitStack() as undo:
        if name:
            MUTANTS[name].plant(lambda *change: undo.enter_context(replaced(change)))
        yield
