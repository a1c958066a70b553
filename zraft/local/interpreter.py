"""Starts Python subprocesses that import the same modules as the application."""

from __future__ import annotations

import os
import sys


def python_command(module: str, *arguments: str) -> list[str]:
    """Return the command that runs `main` of a module, without adding the working directory to `sys.path`."""
    program = f"import sys; sys.path[:] = filter(None, sys.path); from {module} import main; main()"
    return [sys.executable, "-c", program, *arguments]


def python_environment(**variables: str) -> dict[str, str]:
    """Return the environment for `python_command`."""
    environment = {**os.environ, "PYTHONPATH": os.pathsep.join(map(os.path.abspath, sys.path)), **variables}
    environment.pop("NOTIFY_SOCKET", None)  # only the application may tell systemd that it is ready
    return environment
