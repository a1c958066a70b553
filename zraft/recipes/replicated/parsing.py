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


if hasattr(os, "register_at_fork"):  # or a child could inherit the lock without the thread that holds it
    os.register_at_fork(before=_lock.acquire, after_in_parent=_lock.release, after_in_child=_lock.release)
