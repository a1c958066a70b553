"""Shares SIGTERM and SIGINT among the calls of `work` that handle them.

A process has one handler for each signal, but an event loop may work on several queues, which end in any order. So the
first listener installs the handlers, and the last one restores the previous ones. A forked child restores them too,
or it would ignore `Process.terminate`.
"""

from __future__ import annotations

import os
import signal
import threading
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from typing import Any

from zraft.errors import InvalidRequest

_listeners: list[Callable[[int], None]] = []
_previous: dict[int, Any] = {}


@contextmanager
def listening(listener: Callable[[int], None]) -> Iterator[None]:
    """Call `listener` with the number of each signal that arrives during the block."""
    if threading.current_thread() is not threading.main_thread():
        raise InvalidRequest("work: handle_signals requires the main thread; call stop() from there instead")
    _listeners.append(listener)
    try:
        if not _previous:
            for number in (signal.SIGTERM, signal.SIGINT):
                _previous[number] = signal.signal(number, _dispatch)
        yield
    finally:
        if listener in _listeners:  # not in a forked child
            _listeners.remove(listener)
        if not _listeners:
            _restore()


def _dispatch(number: int, _frame: object) -> None:
    for listener in _listeners:
        listener(number)


def _restore() -> None:
    _listeners.clear()
    while _previous:
        number, handler = _previous.popitem()
        signal.signal(number, handler or signal.SIG_DFL)


if hasattr(os, "register_at_fork"):
    os.register_at_fork(after_in_child=_restore)
