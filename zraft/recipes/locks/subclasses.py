"""Notices the end of a `with` block if a subclass has its own `__exit__`, which need not call the inherited one."""

from __future__ import annotations

import inspect
from collections.abc import Callable
from contextlib import AbstractContextManager, nullcontext
from functools import wraps
from typing import Any
from weakref import WeakSet

from zraft.recipes.locks.tickets import Tickets

_forwarders: WeakSet[object] = WeakSet()
"""The wrappers in classes that only inherit the method."""


def observe_own_exit(cls: type[Any], base: type[Any], enter_name: str, exit_name: str) -> None:
    """If `cls` overrides the exit method of `base`, report both ends of its `with` statements to its `Tickets`."""
    for name in (enter_name, exit_name):
        if vars(cls).get(name) in _forwarders:  # `slots=True` creates a second class from the first one's attributes
            delattr(cls, name)
    methods = [inspect.getattr_static(cls, name) for name in (enter_name, exit_name)]
    if getattr(base, exit_name) not in methods and all(map(inspect.isfunction, methods)):
        _wrap(cls, enter_name, Tickets.own_enter)
        _wrap(cls, exit_name, Tickets.own_exit)


def _wrap(cls: type[Any], name: str, observe: Callable[[Tickets], AbstractContextManager[object]]) -> None:
    own = vars(cls).get(name)

    def method(lock: Any) -> Any:
        return getattr(super(cls, lock), name) if own is None else own.__get__(lock)

    def observing(lock: Any) -> AbstractContextManager[object]:
        # Only once for a chain of overrides, and not for a test double that has skipped `__init__`.
        return observe(lock._tickets) if type(lock) is cls and "_tickets" in vars(lock) else nullcontext()

    def blocking(self: Any, *args: Any, **kwargs: Any) -> Any:
        with observing(self):
            return method(self)(*args, **kwargs)

    async def awaited(self: Any, *args: Any, **kwargs: Any) -> Any:
        with observing(self):
            return await method(self)(*args, **kwargs)

    setattr(cls, name, wraps(getattr(cls, name))(awaited if name.startswith("__a") else blocking))
    if own is None:
        _forwarders.add(vars(cls)[name])
