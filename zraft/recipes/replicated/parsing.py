"""Parses Python source in one thread at a time.

On Python 3.11.2, `ast.parse` raises `SystemError` if the garbage collector lets another thread call it meanwhile. The
code id of a replicated class would then depend on which objects a process opens together.
"""

from __future__ import annotations

import ast
import os
import threading
from typing import Any

_lock = threading.RLock()  # a finalizer may parse too


def parse(source: str, mode: str = "exec") -> Any:
    with _lock:
        return ast.parse(source, mode=mode)


def _after_fork() -> None:
    """Replace the lock, because the child lacks the thread that may hold it."""
    global _lock
    _lock = threading.RLock()


if hasattr(os, "register_at_fork"):
    os.register_at_fork(after_in_child=_after_fork)  # a server that forks in C may run no other hook
