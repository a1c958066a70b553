"""zraft-cli export: keys as JSON lines, from a cluster or a backup."""

import os
import time
from collections.abc import Iterable, Iterator
from pathlib import Path

import click

from zraft.cli.client_commands.copying.found_objects import FoundObjects
from zraft.cli.client_commands.keys.expiry import Expiry, LeaseCache
from zraft.cli.client_commands.keys.key_stream import stream_entries
from zraft.cli.client_commands.keys.key_values import revision_option, stale_option, suggesting_stale
from zraft.cli.shared import output
from zraft.cli.shared.files import FILE, progress_bar, seekable_input
from zraft.cli.shared.program import ExitStatus, Failure
from zraft.cli.shared.session import CliSession, SessionCommand
lazy from zraft.client.sync import Client
lazy from zraft.client.values import KeyValue, key_value
lazy from zraft.node import offline
lazy from zraft.node.offline.backup_file import read_header
lazy from zraft.node.offline.backup_stamp import stamp_in

type Row = tuple[KeyValue, Expiry | None]
"""An entry, and its expiry if it has one that is known."""


@click.command("export", cls=SessionCommand, short_help="Print keys as JSON lines.")
@click.option("--backup", type=FILE, metavar="FILE", help="Read a backup, not a cluster.")
@click.option("--allow-objects", is_flag=True, help="Succeed even if some keys belong to replicated objects.")
@revision_option
@stale_option
@click.argument("prefix", default="")
@click.pass_obj
def export_command(
    session: CliSession, backup: Path | None, allow_objects: bool, revision: int | None, stale: bool, prefix: str
) -> None:
    """Print all keys that begin with PREFIX as JSON lines, at a single revision, for use with `import`.

    \b
    zraft-cli export config/ >config.jsonl
    zraft-cli export --backup day1.bak config/site

    A key that expires also has its `lease`, the lease's `ttl`, the seconds `left`, and `expires_at` in Unix time. The
    last three are null with --stale, and with --revision if the lease has ended. `expires_at` is also null for a backup
    that is stale or has no date.

    `import` cannot restore a replicated object. If the keys include one, all are printed, but the exit status is 1.
    """
    start = os.fsencode(prefix)
    if backup is not None:
        if revision is not None or stale:
            raise click.UsageError(f"{'--stale' if stale else '--revision'} cannot be used with --backup")
        objects = _print_rows(_rows_in(backup, start))
    else:
        with session.connect() as client, suggesting_stale(not stale):
            objects = _print_rows(_rows_of(client, start, revision, stale))
    if objects.names and not allow_objects:
        advice = "save it with `zraft-cli objects dump NAME FILE`, and pass --allow-objects"
        text = f"all keys were printed, but `import` cannot restore {objects}: {advice}"
        raise Failure(text, ExitStatus.FAILED)


def _print_rows(rows: Iterable[Row]) -> FoundObjects:
    """Print one line for each row, and return the replicated objects among them."""
    objects = FoundObjects()
    encode = output.entry_encoder(values=True, revisions=False)

    def lines() -> Iterator[str]:
        for entry, lease in rows:
            objects.look_at(entry.key, entry.value)
            yield encode(entry, {entry.lease: lease} if lease else {}) + "\n"

    output.print_in_blocks(lines())
    return objects


def _rows_of(client: Client, prefix: bytes, revision: int | None, stale: bool) -> Iterator[Row]:
    leases = LeaseCache(client)
    for entry in stream_entries(client, prefix, revision, stale):
        if stale or not entry.lease:  # only the leader knows the time left
            yield entry, None
            continue
        lease = leases.look_up(entry.lease)
        if lease is None and revision is None:
            # Leases have no history. The key may have ended, or got a new TTL, since the export began.
            current = client.get_entry(entry.key)
            lease = Expiry.as_of(time.time(), 0, 0) if current is None else leases.look_up(current.lease)
        yield entry, lease


def _rows_in(backup: Path, prefix: bytes) -> Iterator[Row]:
    with seekable_input(backup) as path, progress_bar(f"reading {backup.name}") as show:
        machine = offline.read_backup(path, show)[0].machine
        stamp = stamp_in(read_header(path))
    taken_at = None if stamp is None or stamp.stale else stamp.time.timestamp()  # a stale state is older than its stamp
    leases = {
        lease: Expiry.as_of(taken_at, ttl_ms / 1000, left_ms / 1000)
        for lease, ttl_ms, left_ms in offline.leases_in(machine)
    }
    is_empty = True
    for entry in map(key_value, offline.entries_in(machine, prefix)):
        is_empty = False
        yield entry, leases.get(entry.lease)
    if is_empty:
        output.reject_pattern(prefix)
