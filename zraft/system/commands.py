"""Spells the commands that messages suggest, so that they run in the user's shell.

A message names a program plainly and in backticks, such as `zraft-cli health`. That name may not be on the PATH, for
example in a checkout or in a virtualenv that is not activated, so the code that prints the message calls `runnable`.
"""

from __future__ import annotations

import os
import re
import shlex
import sys
from pathlib import Path

from zraft.system.platforms import IS_UNIX

CHECKOUT = Path(__file__).resolve().parents[2]
"""The root of the checkout, if the program runs from one."""

_COMMAND = re.compile(r"`(/[^`\s]*/)?(zraft-(?:bench|chaos|cli|cluster|etcd|node|sim|web))( [^`\n]*)?`")


def locate(program: str) -> str:
    """Return the name of a program if the shell finds this installation's copy, otherwise its absolute path."""
    import shutil  # slow to import, and most commands suggest nothing

    directories = [CHECKOUT / "bin", Path(sys.executable or "/").parent]
    if sys.argv and os.path.isabs(sys.argv[0]):  # `pip install --user` does not put scripts next to the interpreter
        directories.append(Path(sys.argv[0]).parent)
    scripts = [directory / program for directory in directories if os.path.isfile(directory / program)]
    if not scripts or not IS_UNIX:
        return program
    found = shutil.which(program)
    # `uv run` and `uvx` set UV, and add the environment to the PATH of this process only.
    if found and any(map(Path(found).samefile, scripts)) and not ("UV" in os.environ and Path(found) in scripts):
        return program
    return str(scripts[0])


def how_to_run(program: str) -> str:
    """Return the shell word that runs a program from the working directory."""
    return _shell_program(locate(program))


def _shell_program(program: str) -> str:
    if not os.path.isabs(program):
        return program
    word = shell_path(Path(program))
    return word if "/" in word else f"./{word}"


def shell_path(path: Path) -> str:
    """Return a shell-quoted path, relative to the working directory if it is nearby."""
    directory = _working_directory()
    near = os.path.relpath(path) if directory else "../.."
    return shlex.quote(str(path) if near.startswith("../..") else near)


def _working_directory() -> str:
    """Return "" if paths relative to it are useless.

    That is so if it was deleted, is the root, in which services run, or is closed to this user, as after `runuser`.
    """
    try:
        return os.getcwd().rstrip("/") if os.access(".", os.X_OK) else ""
    except OSError:
        return ""


def members_add(node: str, addresses: tuple[str, str] | None) -> str:
    """Return the arguments of zraft-cli that add a node, with its client and peer addresses if they are known."""
    client, peer = addresses or ("ADDR", "ADDR")
    return shlex.join(["members", "add", node, "--peer", peer, "--client", client])


def runnable(text: str) -> str:
    """Rewrite the commands in backticks for this installation, and shorten their paths."""

    def rewrite(match: re.Match[str]) -> str:
        directory, program, arguments = match.groups("")
        if working := _working_directory():
            arguments = arguments.replace(f" {working}/", " ")
        arguments = re.sub(r"(?<=\| )zraft-\w+", lambda piped: how_to_run(piped[0]), arguments)
        return f"`{_shell_program(directory + program) if directory else how_to_run(program)}{arguments}`"

    return _COMMAND.sub(rewrite, text)
