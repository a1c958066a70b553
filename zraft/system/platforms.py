"""What zraft needs from the operating system: clients run anywhere, while nodes and process control need Unix.

Modules must be importable on Windows, so they import Unix-only modules under `IS_UNIX`, or after `require_unix`.
"""

from __future__ import annotations

import os
import sys

from zraft.errors import ZraftError

IS_UNIX = hasattr(os, "fork")

SAFE_PATH = ("-P",) if sys.version_info >= (3, 13) else ()
"""Options for `python -c`, which since 3.13 imports `linecache` from the working directory before it runs the code.

Older versions must not get `-P`: a job's forkserver inherits it, and then cannot find the modules to preload.
"""


def require_unix(what: str) -> None:
    """Raise a one-line `ZraftError` about `what` on Windows."""
    if not IS_UNIX:
        raise ZraftError(f"{what} needs Linux or macOS: on Windows, run it in WSL or a container")
