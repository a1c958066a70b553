"""Starts Python subprocesses that import the same modules as the application."""

from __future__ import annotations

import os
import sys

from zraft.errors import ZraftError


def find_interpreter() -> str:
    """Return the path of Python. In a program that embeds it, such as uWSGI, `sys.executable` is that program."""
    if getattr(sys, "frozen", False):  # running the executable would start the application again, without end
        raise ZraftError(f"{sys.executable} is a frozen application without a Python interpreter: run zraft-node")
    if "python" in os.path.basename(sys.executable or "").lower():
        return sys.executable
    name = f"python{sys.version_info.major}.{sys.version_info.minor}{getattr(sys, 'abiflags', '')}"
    candidates = (os.path.join(prefix, "bin", name) for prefix in (sys.exec_prefix, sys.base_exec_prefix))
    return next((path for path in candidates if os.access(path, os.X_OK)), sys.executable or name)


def python_command(module: str, *arguments: str) -> list[str]:
    """Return the command that runs `main` of a module, without adding the working directory to `sys.path`."""
    program = f"import sys; sys.path[:] = filter(None, sys.path); from {module} import main; main()"
    return [find_interpreter(), "-c", program, *arguments]


def python_environment(**variables: str) -> dict[str, str]:
    """Return the environment for `python_command`."""
    environment = {**os.environ, "PYTHONPATH": os.pathsep.join(map(os.path.abspath, sys.path)), **variables}
    environment.pop("NOTIFY_SOCKET", None)  # only the application may tell systemd that it is ready
    return environment
