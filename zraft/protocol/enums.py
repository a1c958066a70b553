"""A decorator that makes the members of an enumeration as fast to look up as other attributes of a class."""

from __future__ import annotations

from enum import Enum
from typing import TypeVar

E = TypeVar("E", bound=Enum)


def direct_members(kind: type[E]) -> type[E]:
    """Decorate an enumeration that is used on hot paths.

    CPython 3.11 finds a member through a descriptor written in Python, which takes ten times as long as an attribute.
    Later versions store the members in the class itself, as this does.
    """
    for name, member in kind.__members__.items():
        type.__setattr__(kind, name, member)
    return kind
