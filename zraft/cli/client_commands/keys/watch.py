"""zraft-cli watch: prints the changes of keys as they happen, or runs a command for each."""

import itertools
import os
import sys

import click

from zraft.cli.shared import output
from zraft.cli.shared.program import ExitStatus, Failure, WholeNumber, cleanup_on_signals
from zraft.cli.shared.session import CliSession, RunningCommand, given
from zraft.system.platforms import require_unix
lazy from zraft.cli.client_commands.child.runs import run_for_each


@click.command("watch", cls=RunningCommand, short_help="Print changes as they happen.")
@click.option(
    "--prefix/--no-prefix",
    default=None,
    help="Watch all keys that begin with KEY, or only KEY. Default: only KEY, which must not end with a slash.",
)
@click.option("--since", type=WholeNumber(min=0), metavar="REVISION",
              help="Start with the changes after this revision. Default: the current revision.")  # fmt: skip
@click.option("--previous", is_flag=True, help="Also print the key's previous value.")
@click.option("-n", "--count", type=WholeNumber(min=1), metavar="N", help="Exit after N changes.")
@click.argument("key")
@click.argument("command", nargs=-1, type=click.UNPROCESSED, metavar="[-- COMMAND...]")
@click.pass_obj
def watch_command(
    session: CliSession,
    prefix: bool | None,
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
    that is running when zraft-cli ends is terminated with its descendants. If a command fails, the watch continues;
    with --count, the exit status is then 1.

    \b
    Example: zraft-cli watch --prefix config/
             zraft-cli watch site.conf -- sh -c '[ "$ZRAFT_WATCH_EVENT" = deleted ] || cat >site.conf'
    """
    if prefix is None and key.endswith("/"):
        raise click.UsageError(f"{key!r} ends with a slash: add --prefix for the keys under it, or --no-prefix")
    if command:
        require_unix("running a command")
        if previous:
            raise click.UsageError("--previous cannot be combined with a COMMAND, which receives only the new value")
    with cleanup_on_signals(), session.connect() as client:
        current = client.revision()
        since = current if since is None else since
        if "*" in key and prefix is not False and not client.range(os.fsencode(key), limit=0).total:
            output.reject_pattern(os.fsencode(key))
        changes = client.watch(os.fsencode(key), prefix=bool(prefix), since=since, **given(previous=previous or None))
        if sys.stderr.isatty():
            output.echo(f"watching after revision {since}; press Ctrl-C to stop", err=True)
        if command:
            if failures := run_for_each(command, itertools.islice(changes, count)):
                raise Failure(f"{command[0]} failed for {output.counted(failures, 'change')}", ExitStatus.FAILED)
            return
        for change in itertools.islice(changes, count):
            if session.as_json:
                output.print_json(output.json_change(change, previous))
            else:
                output.print_change(change, previous)
