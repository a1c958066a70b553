"""The commands of zraft-chaos that signal a node's process. They first make sure that it belongs to that node."""

from __future__ import annotations

import os
import signal
import socket
import subprocess
import time
from collections.abc import Mapping
from contextlib import suppress
from pathlib import Path
from typing import Any, NamedTuple
from urllib.parse import urlsplit

import click

from zraft.cli.chaos_commands.nodes import cli, find, survey
from zraft.cli.shared.output import echo
from zraft.cli.shared.program import SECONDS, ExitStatus, Failure, how_to_run, terminable, typed
from zraft.cli.shared.session import Session
from zraft.config import load_config
from zraft.errors import ConfigError

GONE_SECONDS = 5.0
"""How long a killed process may take to disappear."""

PROC = Path("/proc")

_POLL_SECONDS = 0.01


class NodeOnThisMachine(NamedTuple):
    """A running node. `pid`: of its process. `config`: the file that it was started with."""

    pid: int
    config: Path


@cli.command("kill-node")
@click.argument("node")
@click.pass_obj
def kill_node_command(session: Session, node: str) -> None:
    """Kill the process of NODE.

    At once, by SIGKILL, if it runs on this machine.

    Example: zraft-chaos kill-node n1
    """
    found = process_of(find(survey(session), node))
    _signal(node, found.pid, signal.SIGKILL)
    deadline = time.monotonic() + GONE_SECONDS
    while _config_of(node, found.pid) is not None:
        if time.monotonic() > deadline:
            raise Failure(f"{node} (process {found.pid}) is still there after {GONE_SECONDS:g} s", ExitStatus.NO_ANSWER)
        time.sleep(_POLL_SECONDS)
    again = f"{how_to_run('zraft-node')} {typed(found.config)}"
    echo(f"killed {node} (process {found.pid}); start it again: {again}")


@cli.command("pause")
@click.argument("node")
@click.option("--for", "seconds", type=SECONDS, required=True, metavar="S", help="Seconds.")
@click.pass_obj
def pause_command(session: Session, node: str, seconds: float) -> None:
    """Stop the process of NODE for S seconds.

    By SIGSTOP, then SIGCONT, if it runs on this machine. It goes on when the time is over, and as well when this
    command is ended by Ctrl-C, SIGTERM or SIGHUP.

    Example: zraft-chaos pause n1 --for 2.5
    """
    found = process_of(find(survey(session), node))
    with terminable():
        started = time.monotonic()
        try:
            _signal(node, found.pid, signal.SIGSTOP)
            echo(f"{node} (process {found.pid}) stands still for {seconds:g} s; it goes on at once after Ctrl-C")
            time.sleep(seconds)
        finally:
            _signal(node, found.pid, signal.SIGCONT)
            echo(f"{node} goes on after {time.monotonic() - started:.1f} s")


def _signal(node: str, pid: int, number: signal.Signals) -> None:
    try:
        os.kill(pid, number)
    except ProcessLookupError:
        raise Failure(f"{node} (process {pid}) has ended", ExitStatus.NO) from None
    except PermissionError:
        raise Failure(f"{node} (process {pid}) belongs to another user, who has to do this", ExitStatus.NO) from None


# --- finding the process


def process_of(report: Mapping[str, Any]) -> NodeOnThisMachine:
    """Return the process of the node with this status. Ends the program if it is not on this machine: the same process
    id may belong to any program here, if the node runs elsewhere or in a container."""
    node, pid = report["node"], int(report["pid"])
    if not is_this_machine(report["endpoint"]):
        host = urlsplit(report["endpoint"]).hostname
        raise Failure(f"{node} runs at {host}, which is not this machine: do this there", ExitStatus.NO)
    config = _config_of(node, pid)
    if config is None:
        raise Failure(
            f"process {pid} of this machine is no zraft-node of {node}: "
            "it runs elsewhere, in a container or inside another program, so do this there",
            ExitStatus.NO,
        )
    return NodeOnThisMachine(pid, config)


def is_this_machine(endpoint: str) -> bool:
    """Return whether an endpoint is on this machine: only then a socket can be bound to its host."""
    with socket.socket() as probe:
        try:
            probe.bind((urlsplit(endpoint).hostname or "", 0))
        except OSError:
            return False
    return True


def _config_of(node: str, pid: int) -> Path | None:
    """Return the configuration file that process `pid` was started with; None if it is no zraft-node of that node."""
    command, folder = _command_of(pid)
    names = [Path(argument).name for argument in command]
    begin = next((place for place, name in enumerate(names) if name in ("zraft.cli.node", "zraft-node")), len(names))
    for path in (folder / argument for argument in command[begin + 1 :] if not argument.startswith("-")):
        with suppress(ConfigError):
            if load_config(path).node == node:
                return path
    return None


def _command_of(pid: int) -> tuple[list[str], Path]:
    """Return the arguments of a process, program first, and its working directory; none if there is no such process."""
    process = PROC / str(pid)
    if (PROC / "self" / "cmdline").exists():
        try:
            command = (process / "cmdline").read_bytes().split(b"\0")[:-1]
            return [os.fsdecode(argument) for argument in command], Path(os.readlink(process / "cwd"))
        except OSError:
            return [], Path()
    # On other systems ps shows the arguments separated only by spaces. A relative path is taken from the present
    # folder.
    shown = subprocess.run(["ps", "-ww", "-o", "command=", "-p", str(pid)], capture_output=True, text=True, check=False)
    return shown.stdout.split(), Path()
