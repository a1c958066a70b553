"""Notices the end of a `with` block if a subclass has its own `__exit__`, which need not call the inherited one."""

from __future__ import annotations

import inspect
from collections.abc import Callable
from contextlib import AbstractContextManager, nullcontext
from functools import wraps
from typing import Any


def wrap_own_exit(cls: type[Any], inherited: Callable[..., Any]) -> None:
    """If `cls` or one of its bases overrides the method `inherited`, run the override within `Tickets.own_exit`."""
    name = inherited.__name__
    override = inspect.getattr_static(cls, name)
    if override is inherited or not inspect.isfunction(override):
        return
    is_defined_here = name in vars(cls)

    def bound(lock: Any) -> Any:
        return override.__get__(lock) if is_defined_here else getattr(super(cls, lock), name)

    def ending(lock: Any) -> AbstractContextManager[None]:
        # Only once for a chain of overrides, and not for a test double that has skipped `__init__`.
        return lock._tickets.own_exit() if type(lock) is cls and "_tickets" in vars(lock) else nullcontext()

    def blocking(self: Any, *args: Any, **kwargs: Any) -> Any:
        with ending(self):
            return bound(self)(*args, **kwargs)

    async def awaited(self: Any, *args: Any, **kwargs: Any) -> Any:
        with ending(self):
            return await bound(self)(*args, **kwargs)

    setattr(cls, name, wraps(override)(awaited if inspect.iscoroutinefunction(inherited) else blocking))
