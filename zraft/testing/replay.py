"""A subprocess of `check`: imports a user's class, and records what its calls do under a fake clock."""

from __future__ import annotations

import datetime
import hashlib
import importlib.util
import inspect
import random
import sys
import time
from contextlib import suppress
from functools import reduce
from importlib.machinery import SourceFileLoader
from pathlib import Path
from typing import Any

from zraft.recipes.replicated.model import Model
from zraft.wire.objects import pack, unpack

Step = dict[str, tuple[bytes, str]]
"""The hash and a short representation of a call's result, and of the state after it."""
Trace = list[Step | str]
"""The initial state and a step for each call. If a rule was broken, it ends with a message."""

_importing: tuple[str, str] | None = None


class _Defined(BaseException):
    """Ends an import early, and carries the class."""


def interrupt_import() -> bool:
    """Return whether this is a replay process. If its class is already defined, end the import instead.

    Otherwise a script that calls `check` without a `__main__` guard would start processes recursively.
    """
    if _importing is not None and (cls := _find(*_importing)):
        raise _Defined(cls)
    return _importing is not None


def _find(module: str, qualified_name: str) -> Any:
    return reduce(lambda outer, name: getattr(outer, name, None), qualified_name.split("."), sys.modules.get(module))


def _import_class(module: str, file: str, name: str) -> Any:
    global _importing
    module = "__zraft_main__" if module == "__main__" else module
    _importing = module, name
    try:
        spec = None
        with suppress(ImportError):
            spec = importlib.util.find_spec(module)
        if spec is not None and spec.origin == file:
            importlib.import_module(module)
        else:  # a script, or a test module that is not on `sys.path`
            loader = SourceFileLoader(module, file)
            spec = importlib.util.spec_from_file_location(module, file, loader=loader)
            assert spec is not None
            sys.modules[module] = importlib.util.module_from_spec(spec)
            loader.exec_module(sys.modules[module])
    except _Defined as defined:
        return defined.args[0]
    return _find(module, name) or sys.exit("define the class at the top level, outside the `__main__` guard")


def _freeze_clocks(now: float, model: Model) -> None:
    """Replace the clock functions, including those that the class's modules have imported by name."""
    real = datetime.datetime

    class AcceptsReal(type):
        def __instancecheck__(cls, instance: object) -> bool:
            return isinstance(instance, real)

    class Frozen(datetime.datetime, metaclass=AcceptsReal):
        @classmethod
        def now(cls, tz: datetime.tzinfo | None = None) -> Any:
            return real.fromtimestamp(now, tz)

        @classmethod
        def utcnow(cls) -> Any:
            return cls.now(datetime.timezone.utc).replace(tzinfo=None)

    fakes: list[tuple[object, object]] = [(real, Frozen)]
    for clock in ("time", "monotonic", "perf_counter"):
        fakes += [(getattr(time, clock), lambda: now), (getattr(time, f"{clock}_ns"), lambda: int(now * 1e9))]
    for convert in (time.gmtime, time.localtime, time.ctime):
        fakes.append((convert, lambda seconds=None, convert=convert: convert(now if seconds is None else seconds)))
    fake_of = {id(original): fake for original, fake in fakes}
    methods = (model.commands | model.queries).values()
    for namespace in (vars(time), vars(datetime), *(inspect.unwrap(method).__globals__ for method in methods)):
        namespace.update({name: fake_of[id(value)] for name, value in namespace.items() if id(value) in fake_of})


def shorten(value: object) -> str:
    text = repr(value)
    return text if len(text) <= 80 else f"{text[:38]}...{text[-38:]}"


def _observe(data: bytes, value: object) -> tuple[bytes, str]:
    return hashlib.sha256(data).digest(), shorten(value)


def _trace(model: Model, calls: list[bytes], restore: bool = False) -> Trace:
    trace: Trace = []
    try:
        data = model.encode(model.cls())
        state = model.decode(data)  # as in a new replica
        trace.append({"the state": _observe(data, state)})
        for call in calls:
            generator = random.getstate()
            outcome = model.run(state, call)
            if random.getstate() != generator:  # replays can agree by chance
                return [*trace, "it used the `random` module: pass random values as arguments"]
            if isinstance(outcome.error, TypeError) and "cannot be replicated" in str(outcome.error):
                raise outcome.error
            before, data = data, model.encode(state)
            if unpack(call)[0] in model.queries and data != before:
                return [*trace, "the query changed the state: make it a @command"]
            if restore:
                state = model.decode(data)
                data = model.encode(state)
            result = _observe(outcome.fingerprint(), outcome.error or outcome.unwrap())
            trace.append({"the result": result, "the state": _observe(data, state)})
    except Exception as error:
        trace.append(f"a replica would fail with {type(error).__name__}: {error}")
    return trace


def main() -> None:
    plan = unpack(sys.stdin.buffer.read())
    model, calls = Model(_import_class(plan["module"], plan["file"], plan["class"])), plan["calls"]
    _freeze_clocks(plan["now"], model)  # after the import, because extension modules need the real `datetime`
    traces = {"first": _trace(model, calls), "second": _trace(model, calls), "restored": _trace(model, calls, True)}
    Path(plan["output"]).write_bytes(pack(traces))
