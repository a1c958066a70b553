"""Inspects a user's class, runs its methods and encodes its state."""

from __future__ import annotations

import dataclasses
import inspect
from collections.abc import Callable, Mapping, Sequence
from typing import Any, NamedTuple, TypeVar

from zraft.wire.objects import pack, unpack

F = TypeVar("F", bound=Callable[..., Any])

LOCAL_FAILURES = (MemoryError, RecursionError, OSError, ImportError)
"""These depend on the process rather than on the log, so they cannot be the result of a command."""
_APPLICATION_ERRORS = (PermissionError, FileExistsError, FileNotFoundError)
"""Commands raise these to reject a call, which must not stop every replica. Those from the OS have an `errno`."""


def command(method: F) -> F:
    """Mark a method that changes the state of a `Replicated` object.

    Args:
        method: A deterministic method without side effects. It runs on every replica.

    Returns:
        The same method.
    """
    return _mark(method, "command")


def query(method: F) -> F:
    """Mark a method that reads the state of a `Replicated` object.

    Args:
        method: A method that changes nothing. It runs only on the caller's replica.

    Returns:
        The same method.
    """
    return _mark(method, "query")


def _mark(method: F, kind: str) -> F:
    suspending = (inspect.iscoroutinefunction, inspect.isgeneratorfunction, inspect.isasyncgenfunction)
    if not inspect.isfunction(method) or any(test(method) for test in suspending):
        raise TypeError(f"@{kind} requires a regular method, without async or yield, not {method!r}")
    vars(method)["_zraft_kind"] = kind
    return method


class Outcome(NamedTuple):
    """The encoded result of a method, or its exception."""

    value: bytes = pack(None)
    error: Exception | None = None

    @property
    def fingerprint(self) -> bytes:
        """What replicas must agree on. Exception messages are left out, because they vary between Python versions."""
        return self.value if self.error is None else b"\xc1" + type(self.error).__name__.encode()

    def unwrap(self) -> Any:
        if self.error is not None:
            raise self.error
        return unpack(self.value)


class Model:
    """One version of a user's class. Raises `TypeError` if the class cannot be replicated."""

    def __init__(self, cls: type[Any]) -> None:
        if not isinstance(cls, type):
            raise TypeError(f"expected a class to replicate, not an instance of {type(cls).__name__}")
        self.cls = cls
        self.name = cls.__name__
        self.version: int = getattr(cls, "version", 1)
        if type(self.version) is not int or not 0 < self.version < 2**32:
            raise TypeError(f"{self.name}.version is reserved for the class version, and must be a positive int")
        self.commands, self.queries = self._methods("command"), self._methods("query")
        self._signatures = {name: inspect.signature(each) for name, each in (self.commands | self.queries).items()}
        self._is_custom = all(hasattr(cls, name) and name not in self._signatures for name in ("snapshot", "restore"))
        if not self._is_custom and not dataclasses.is_dataclass(cls):
            raise TypeError(f"{self.name} must be a dataclass, or define snapshot() and the classmethod restore(data)")

    def _methods(self, kind: str) -> dict[str, Callable[..., Any]]:
        return dict(inspect.getmembers(self.cls, lambda member: getattr(member, "_zraft_kind", None) == kind))

    def encode_call(self, name: str, args: Sequence[object], kwargs: Mapping[str, object]) -> bytes:
        """Validate and encode a call."""
        if name not in self._signatures:
            raise AttributeError(f"{self.name} (version {self.version}) has no @command or @query named {name!r}")
        try:
            self._signatures[name].bind(None, *args, **kwargs)
        except TypeError as error:
            raise TypeError(f"{self.name}.{name}: {error}") from None
        return pack([name, list(args), dict(kwargs)], f"an argument of {self.name}.{name}")

    def run(self, state: object, call: bytes) -> Outcome:
        """Execute a call. Raises only local failures, which include a method that this code lacks."""
        name, args, kwargs = unpack(call)
        method = getattr(state, name)
        try:
            return Outcome(pack(method(*args, **kwargs), f"{self.name}.{name} was executed, but its result"))
        except LOCAL_FAILURES as error:
            if isinstance(error, _APPLICATION_ERRORS) and error.errno is None:
                return Outcome(error=error)
            raise
        except Exception as error:
            return Outcome(error=error)

    def encode(self, state: Any) -> bytes:
        if self._is_custom:
            return pack(state.snapshot(), f"the result of {self.name}.snapshot")
        names = [field.name for field in dataclasses.fields(state)]
        if undeclared := sorted(set(getattr(state, "__dict__", ())) - set(names)):
            raise TypeError(f"{self.name}.{undeclared[0]} cannot be replicated: declare it as a dataclass field")
        return pack({name: pack(getattr(state, name), f"{self.name}.{name}") for name in names})

    def decode(self, data: bytes) -> Any:
        saved = unpack(data)
        if self._is_custom:
            return self.cls.restore(saved)
        if saved.keys() != {field.name for field in dataclasses.fields(self.cls)}:
            raise TypeError(f"the fields of {self.name} have changed: give it a new version, and upgrade")
        state = object.__new__(self.cls)  # `__post_init__` must not run a second time
        for name, value in saved.items():
            object.__setattr__(state, name, unpack(value))
        return state

    def migrate(self, old: object) -> Any:
        state = self.cls.migrate(old)
        if not isinstance(state, self.cls):
            raise TypeError(f"{self.name}.migrate must return a {self.name}, not {type(state).__name__}")
        return state
