"""Converts the state of one version of a class to the next.

Every replica migrates at the same log entry, so the result must depend only on the classes and the old state.

A new version is often a subclass, and so inherits a `migrate` hook that was written for an earlier upgrade. Running
that hook again could convert a value twice, or reset a field that it does not know. There are four cases:

- Without a hook, the fields are copied.
- A hook that was written for this upgrade is trusted.
- An inherited hook is *general* if it reads `cls.version` or `old.version`, or was not written for an earlier upgrade,
  like one in a base class of version 1. It runs, but a field that it resets to the default keeps its old value.
- Any other inherited hook is tried on a copy. If it changes or removes a field, or raises `AttributeError`,
  `LookupError`, `TypeError` or `ValueError`, the fields are copied instead.

Replicas that run zraft 0.3.0 trust every hook. If they could compute a different state, the upgrade switches the object
to the extended format (see `store.layout`), so that they stop instead of diverging.
"""

from __future__ import annotations

import dataclasses
import dis
import inspect
from collections.abc import Mapping
from copy import deepcopy
from itertools import pairwise
from typing import Any, NamedTuple

from zraft.recipes.replicated.machine.state import attributes, defining_class


def check_upgrade(cls: type[Any], previous: type[Any]) -> None:
    """Raise `TypeError` if `cls` cannot follow `previous`."""
    old_version = getattr(previous, "version", 1)
    if getattr(cls, "version", 1) <= old_version:
        raise TypeError(f"{cls.__name__} needs a `version` above {old_version} to migrate from {previous.__name__}")
    if not hasattr(cls, "migrate"):
        _copy_fields(cls, previous())


class Migrated(NamedTuple):
    """The new state, and whether 0.3.0, which runs any `migrate` that it finds, would compute the same."""

    state: Any
    is_as_released: bool


def migrate(cls: type[Any], old: object) -> Migrated:
    owner = defining_class(cls, "migrate")
    if owner is None:
        return Migrated(_copy_fields(cls, old), True)
    is_of_earlier_version = 1 < getattr(owner, "version", 1) <= getattr(type(old), "version", 1)
    if not is_of_earlier_version and not isinstance(old, owner):
        return Migrated(_run(cls, old), True)
    # The hook is inherited. One that looks at the version was written for all of them, but may predate a field.
    is_general = not is_of_earlier_version or _reads_version(cls.migrate)
    try:
        new = _run(cls, deepcopy(old))
    except (AttributeError, LookupError, TypeError, ValueError):
        if is_general:
            raise
        return Migrated(_copy_fields(cls, old), False)
    before, after = _fields(old), _fields(new)
    defaults = _fields(cls())
    changed = [name for name in before if name in after and after[name] != before[name]]
    if not is_general:
        is_harmless = not changed and before.keys() <= after.keys()
        return Migrated(new, True) if is_harmless else Migrated(_copy_fields(cls, old), False)
    dropped = [name for name in changed if name in defaults and after[name] == defaults[name]]
    for name in dropped:
        object.__setattr__(new, name, before[name])
    return Migrated(new, not dropped)


def _reads_version(hook: Any) -> bool:
    """Return whether it reads the `version` of `cls` or `old`. That of a stored item, as in `row.version`, is data."""
    code = getattr(inspect.unwrap(getattr(hook, "__func__", hook)), "__code__", None)
    if code is None:
        return False
    operands: list[object] = []
    for each in dis.get_instructions(code):
        if each.opname.startswith("LOAD_") and each.argval != "__class__":
            operands += each.argval if "FAST" in each.opname and isinstance(each.argval, tuple) else [each.argval]
    parameters = code.co_varnames[: code.co_argcount]
    return any(owner in parameters and name == "version" for owner, name in pairwise(operands))


def _run(cls: type[Any], old: object) -> Any:
    state = cls.migrate(old)
    if not isinstance(state, cls):
        raise TypeError(f"{cls.__name__}.migrate must return a {cls.__name__}, not {type(state).__name__}")
    return state


def _fields(state: object) -> Mapping[str, Any]:
    return {name: value for name, value in attributes(state).items() if name != "version"}


def _copy_fields(cls: type[Any], old: object) -> Any:
    new, values = cls(), _fields(old)
    # Other classes can gain attributes after `__init__`, so only a subclass is known to use all of them.
    is_open = issubclass(cls, type(old)) and not dataclasses.is_dataclass(cls)
    if not is_open and (removed := values.keys() - _fields(new).keys()):
        raise TypeError(f"{cls.__name__} has no field {min(removed)!r}: give it its own classmethod migrate(old)")
    for name, value in values.items():
        object.__setattr__(new, name, value)
    return new
