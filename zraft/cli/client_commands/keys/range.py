"""zraft-cli range."""

import os
import sys
from collections.abc import Iterable, Iterator

import click

from zraft.cli.client_commands.keys.expiry import LeaseCache
from zraft.cli.client_commands.keys.key_stream import stream_entries
from zraft.cli.client_commands.keys.key_values import revision_option, stale_option, suggesting_stale
from zraft.cli.shared import output
from zraft.cli.shared.program import WholeNumber, note
from zraft.cli.shared.session import CliSession, SessionCommand, given
lazy from zraft.client.sync import Client
lazy from zraft.client.values import KeyValue


@click.command("range", cls=SessionCommand, short_help="Print all keys that begin with a prefix.")
@click.option("--limit", type=WholeNumber(min=1), metavar="N", help="Print the first N keys only.")
@click.option("--keys-only", is_flag=True, help="Omit the values.")
@click.option("--count", is_flag=True, help="Print only the number of keys.")
@revision_option
@stale_option
@click.argument("prefix", required=False)
@click.pass_obj
def range_command(
    session: CliSession,
    limit: int | None,
    keys_only: bool,
    count: bool,
    revision: int | None,
    stale: bool,
    prefix: str | None,
) -> None:
    """Print all keys, or those that begin with PREFIX, in order and with their values. PREFIX is not a pattern.

    On a terminal, long values are truncated. Otherwise each line is the raw KEY, a tab and the raw VALUE; use `export`
    or -o json if they may contain tabs or newlines.

    All keys are from one revision. Without --limit, they are streamed to a pipe or file, so an error can leave the
    output incomplete: check the exit status.
    """
    if count and (limit or keys_only):
        raise click.UsageError("--count cannot be combined with --limit or --keys-only")
    start = os.fsencode(prefix or "")
    options = given(limit=0 if count else limit, keys_only=keys_only or None, revision=revision, stale=stale or None)
    with session.connect() as client, suggesting_stale(not stale):
        entries: Iterable[KeyValue]
        if count or limit or (sys.stdout.isatty() and not session.as_json):
            entries = found = client.range(start, **options)
            if not found.total:
                output.reject_pattern(start)
        else:
            entries = stream_entries(client, start, revision, stale, keys_only)
        if count:
            session.print({"count": found.total}, found.total)
        elif session.as_json:
            output.print_json_list(_json_entries(client, entries, stale, keys_only))
        else:
            output.print_entries(entries, keys_only)
            if limit and found.more and sys.stdout.isatty():
                note(f"{len(found)} of {found.total} keys")


def _json_entries(client: Client, entries: Iterable[KeyValue], stale: bool, keys_only: bool) -> Iterator[str]:
    leases = LeaseCache(client)
    encode = output.entry_encoder(values=not keys_only, revisions=True)
    for entry in entries:
        if entry.lease and not stale:  # only the leader knows the remaining time
            leases.look_up(entry.lease)
        yield encode(entry, leases.found)
