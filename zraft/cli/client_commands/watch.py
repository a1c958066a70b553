"""zraft-cli watch: prints the changes of keys as they happen, or runs a command for each."""

from __future__ import annotations

import itertools
import os
import signal
import sys
from collections.abc import Iterable
from contextlib import ExitStack
from typing import TYPE_CHECKING

import click

from zraft.cli.client_commands.child.process import running
from zraft.cli.client_commands.child.signals import TERMINATING, cleanup_on_signals
from zraft.cli.client_commands.child.watchdog import GRACE_SECONDS, CommandWatchdog, now
from zraft.cli.shared import output
from zraft.cli.shared.program import WholeNumber
from zraft.cli.shared.session import CliSession, RunningCommand, given

if TYPE_CHECKING:
    from zraft.client.requests import Change


@click.command("watch", cls=RunningCommand, short_help="Print changes as they happen.")
@click.option("--prefix", is_flag=True, help="Watch all keys that begin with KEY.")
@click.option("--since", type=WholeNumber(min=0), metavar="REVISION",
              help="Start with the changes after this revision. Default: the current revision.")  # fmt: skip
@click.option("--previous", is_flag=True, help="Also print the key's previous value.")
@click.option("-n", "--count", type=WholeNumber(min=1), metavar="N", help="Exit after N changes.")
@click.argument("key")
@click.argument("command", nargs=-1, type=click.UNPROCESSED, metavar="[-- COMMAND...]")
@click.pass_obj
def watch_command(
    session: CliSession,
    prefix: bool,
    since: int | None,
    previous: bool,
    count: int | None,
    key: str,
    command: tuple[str, ...],
) -> None:
    """Print each change of KEY as it happens, one per line, until Ctrl-C.

    No change is missed across leader elections or reconnects. --timeout applies only to the first request.

    A COMMAND after -- is run for each change in turn. It receives the value on stdin, and the variables
    ZRAFT_WATCH_KEY, ZRAFT_WATCH_REVISION and ZRAFT_WATCH_EVENT (set or deleted) are in its environment. A command
    that is running when zraft-cli ends is terminated with its process group.

    \b
    Example: zraft-cli watch --prefix config/
             zraft-cli watch site.conf -- sh -c 'cat >site.conf && nginx -s reload'
    """
    with cleanup_on_signals(), session.connect() as client:
        current = client.revision()
        since = current if since is None else since
        changes = client.watch(os.fsencode(key), prefix=prefix, since=since, **given(previous=previous or None))
        if sys.stderr.isatty():
            output.echo(f"watching after revision {since}; press Ctrl-C to stop", err=True)
        if command:
            _run_for_each(command, itertools.islice(changes, count))
            return
        for change in itertools.islice(changes, count):
            if session.as_json:
                output.print_json(output.json_change(change, previous))
            else:
                output.print_change(change, previous)


def _run_for_each(command: tuple[str, ...], changes: Iterable[Change]) -> None:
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
