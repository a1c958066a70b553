"""The decorators that define a mutant."""

from collections.abc import Callable
from typing import Any

from zraft.sim.mutant import MUTANTS, Mutant, Plant


def mutant(name: str, rule: str, scenario: str = "") -> Callable[[Plant], Plant]:
    """Register a mutant."""

    def register(plant: Plant) -> Plant:
        MUTANTS[name] = Mutant(rule, plant, scenario)
        return plant

    return register


def instead_of(owner: Any, attribute: str) -> Callable[[Callable[..., Any]], Plant]:
    """Return a decorator for a mutant that replaces `owner.attribute` and gets the original as its first argument."""

    def convert(function: Callable[..., Any]) -> Plant:
        def plant(patch: Callable[[Any, str, Any], None]) -> None:
            original = vars(owner)[attribute]
            patch(owner, attribute, lambda *arguments, **named: function(original, *arguments, **named))

        return plant

    return convert
