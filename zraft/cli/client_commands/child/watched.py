"""Runs a command for each change that a watch delivers."""

from __future__ import annotations

import os
import signal
from collections.abc import Iterable
from contextlib import ExitStack
from typing import TYPE_CHECKING

from zraft.cli.client_commands.child.process import running
from zraft.cli.client_commands.child.signals import TERMINATING
from zraft.cli.client_commands.child.watchdog import GRACE_SECONDS, CommandWatchdog, now
from zraft.cli.shared import output

if TYPE_CHECKING:
    from zraft.client.requests import Change


def run_for_each(command: tuple[str, ...], changes: Iterable[Change]) -> None:
    with ExitStack() as stack:
        # One watchdog serves all runs, because it takes longer to start than most commands do.
        watchdog = stack.enter_context(CommandWatchdog())
        for change in changes:
            if watchdog.poll() is not None:
                stack.close()
                watchdog = stack.enter_context(CommandWatchdog())
            _run(watchdog, command, change)


def _run(watchdog: CommandWatchdog, command: tuple[str, ...], change: Change) -> None:
    """Run the command for one change. A failure is reported, and the watch continues. Raises OSError if the command
    cannot be started."""
    variables = {
        "ZRAFT_WATCH_KEY": os.fsdecode(change.key.replace(b"\0", b"\\0")),  # environment values cannot contain NUL
        "ZRAFT_WATCH_REVISION": str(change.revision),
        "ZRAFT_WATCH_EVENT": "deleted" if change.value is None else "set",
    }
    with running(watchdog, command, variables, stdin=change.value or b"", shares_terminal=True) as child:
        while child.status is None and child.forwarded.isdisjoint(TERMINATING):
            child.poll()
        if child.forwarded.isdisjoint(TERMINATING):
            child.detach()  # it may have started a server, and there is no lock to protect
        else:
            until = now() + GRACE_SECONDS
            while not child.finished and now() < until:
                child.poll()
    for number in child.forwarded.intersection(TERMINATING):
        signal.raise_signal(number)  # it is meant for the watch too, however the command handled it
    status = child.status
    if status:
        what = f"status {status}" if status > 0 else f"signal {-status}"
        output.echo(f"{command[0]} ended with {what} for revision {change.revision}", err=True)
