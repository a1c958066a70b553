"""Gives methods that are implemented elsewhere the names and signatures under which users know them."""

from __future__ import annotations

import inspect
from collections.abc import Callable
from functools import update_wrapper
from types import FunctionType
from typing import Any, TypeVar, cast

F = TypeVar("F", bound=Callable[..., Any])


def renamed(function: F, owner: str, name: str) -> F:
    """Return a copy of `function` that Python calls `owner.name`, as in the error for a wrong argument."""
    assert isinstance(function, FunctionType)
    copy = FunctionType(function.__code__, function.__globals__, name, function.__defaults__, function.__closure__)
    copy.__kwdefaults__, copy.__annotations__ = function.__kwdefaults__, function.__annotations__
    copy.__doc__, copy.__qualname__ = function.__doc__, f"{owner}.{name}"
    return cast(F, copy)


def rename_methods(cls: type, wrap: Callable[[Any], Any] | None = None) -> None:
    """Name the constructor and public methods of a class after it.

    If a method came from `wrap`, rename its inner function and wrap it again.
    """
    inherited = (name for base in cls.__mro__ if base.__module__.startswith("zraft.") for name in vars(base))
    for name in dict.fromkeys(inherited):
        method = inspect.getattr_static(cls, name)
        if inspect.isfunction(method) and (name == "__init__" or not name.startswith("_")):
            if wrap is not None and hasattr(method, "__wrapped__"):
                setattr(cls, name, wrap(renamed(method.__wrapped__, cls.__name__, name)))
            else:
                setattr(cls, name, renamed(method, cls.__name__, name))


def describe(method: Callable[..., Any], operation: Callable[..., Any]) -> None:
    """Copy the name, docstring and signature of `operation` to the method that runs it, for `help`."""
    update_wrapper(method, operation)
    del method.__dict__["__wrapped__"]  # the operation has a different return type
    hints = operation.__annotations__  # since Python 3.14, `update_wrapper` misses those that were assigned
    result = hints["return"].removeprefix("Steps[").removesuffix("]")
    method.__annotations__ = {**hints, "return": result}
    signature = inspect.signature(operation).replace(return_annotation=result)
    method.__signature__ = signature  # type: ignore[attr-defined]
