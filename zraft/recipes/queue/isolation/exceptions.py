"""Carries an exception from a child to its worker, with the tracebacks and causes that pickling drops.

The worker logs it, because logging and error trackers may be configured only there.
"""

from __future__ import annotations

import io
import pickle
import sys
import traceback
from collections.abc import Callable
from contextlib import suppress
from types import FrameType, FunctionType, TracebackType
from typing import Any


class Raised:
    """An exception as plain data. `seen` has the ids of those that lead to it, because causes can form a cycle."""

    def __init__(self, error: BaseException, seen: tuple[int, ...] = ()) -> None:
        seen = (*seen, id(error))
        self._module, self._name = type(error).__module__, type(error).__qualname__
        self._message, self._pickled = "", b""
        with suppress(Exception):  # both run the application's code
            self._message = str(error)
            self._pickled = pickle.dumps(error)
        self._notes = list(map(str, vars(error).get("__notes__", ())))
        self._frames = [
            (frame.f_globals.get("__name__"), frame.f_code.co_filename, frame.f_code.co_name, line or 0)
            for frame, line in traceback.walk_tb(error.__traceback__)
        ]
        self._link = "__cause__" if error.__suppress_context__ else "__context__"
        earlier = getattr(error, self._link)
        self._earlier = None if earlier is None or id(earlier) in seen else Raised(earlier, seen)
        self._members: list[Raised] = []
        if sys.version_info >= (3, 11) and isinstance(error, BaseExceptionGroup):  # noqa: F821
            self._message, self._members = error.message, [Raised(each, seen) for each in error.exceptions]

    def rebuild(self) -> BaseException:
        error, trace = self._copy(), None
        for module, file, function, line in reversed(self._frames):
            code = _own_frame.__code__.replace(co_filename=file, co_name=function, co_firstlineno=line)
            trace = TracebackType(trace, FunctionType(code, {"__name__": module})(sys._getframe), -1, line)
        if self._notes:
            vars(error)["__notes__"] = self._notes
        if self._earlier is not None:
            BaseException.__setattr__(error, self._link, self._earlier.rebuild())  # it may be a frozen dataclass
        return error.with_traceback(trace)

    def _copy(self) -> BaseException:
        """Return the unpickled exception or, since many do not survive that, one with the same name and message."""
        if sys.version_info >= (3, 11) and self._members:
            return BaseExceptionGroup(self._message, [each.rebuild() for each in self._members])  # noqa: F821
        with suppress(Exception):
            error = _WithoutImports(io.BytesIO(self._pickled)).load()
            if isinstance(error, BaseException) and str(error) == self._message:
                return error
        substitute: type[Exception] = type(self._name, (Exception,), {"__module__": self._module})
        return substitute(self._message)


class _WithoutImports(pickle.Unpickler):
    """A library that only the handler imports may be large, or crash, so it stays out of the worker."""

    def find_class(self, module: str, name: str) -> Any:
        if module not in sys.modules:
            raise ImportError(module)
        return super().find_class(module, name)


def _own_frame(current_frame: Callable[[], FrameType]) -> FrameType:
    return current_frame()
