"""The `repr` of clients and recipes, such as ``<Lock 'locks/a' at 0x7f...>``.

Debuggers and error reporters call it at any time, even on an object whose `__init__` has failed. So it reads only
attributes that the constructor sets, and runs no code of a subclass to get them. Caches use it as a key, so it never
changes afterwards, and includes the address.
"""

from __future__ import annotations

from collections.abc import Callable
from functools import update_wrapper
from inspect import Parameter, Signature
from types import MethodType
from typing import Any


class Repr:
    """A `__repr__` that shows the result of `describe`, unless a user's mixin has a `__repr__` of its own.

    Like `object.__repr__`, it is not a function. A decorator that logs the arguments of all functions of a class would
    otherwise wrap it, and call itself without end.
    """

    def __init__(self, describe: Callable[[Any], str]) -> None:
        update_wrapper(self, object.__repr__)
        self.__signature__ = Signature([Parameter("self", Parameter.POSITIONAL_ONLY)])
        self.__annotations__ = {}
        self._describe = describe
        self._owner: Any = None

    def __set_name__(self, owner: type, name: str) -> None:
        self._owner = self._owner or owner  # a subclass may reuse it, as in `__str__ = Client.__repr__`

    def __get__(self, instance: object, owner: type | None = None) -> Callable[..., str]:
        return self if instance is None else MethodType(self, instance)

    def __call__(self, *arguments: Any) -> str:
        (instance,) = arguments  # a mock with this signature is called without the instance
        is_own = issubclass(type(instance), self._owner)  # an unrelated class may have borrowed it
        if is_own and isinstance(inherited := super(self._owner, instance).__repr__, MethodType):
            return str(inherited())
        try:
            text = self._describe(instance)
        except (AttributeError, KeyError, TypeError):  # it is half-built, or a subclass has replaced an attribute
            text = type(instance).__name__
        return f"<{text} at {id(instance):#x}>"


def named_repr(name_in: Callable[[dict[str, Any]], bytes | str]) -> Any:
    """Return a `__repr__` that shows the class, and the name that `name_in` finds among the object's attributes."""
    return Repr(lambda instance: f"{type(instance).__name__} {quoted(name_in(attributes(instance)))}")


def attributes(instance: object) -> dict[str, Any]:
    """Like `vars`, but bypass a subclass's `__getattribute__`."""
    found: dict[str, Any] = object.__getattribute__(instance, "__dict__")
    return found


def quoted(name: bytes | str) -> str:
    return repr(name if isinstance(name, str) else name.decode(errors="replace"))
