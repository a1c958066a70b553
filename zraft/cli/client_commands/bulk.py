"""zraft-cli export, import and inspect: many keys as JSON lines, and a look into a backup."""

from __future__ import annotations

import os
from collections import Counter
from collections.abc import Iterable, Iterator
from pathlib import Path
from typing import TYPE_CHECKING, Any

import click

from zraft.cli.client_commands.json_input import (
    Mistake,
    check_fields,
    checked_at,
    mistakes_in,
    parse,
    to_bytes,
    to_integer,
)
from zraft.cli.client_commands.key_values import Holder, fence_option, revision_option
from zraft.cli.shared import output
from zraft.cli.shared.files import given_file, name_of, progress_bar
from zraft.cli.shared.program import FILE, ExitStatus, Failure
from zraft.cli.shared.session import Session, SessionCommand, given
from zraft.config.typed import encoding_of
from zraft.errors import RevisionCompacted, ZraftError

if TYPE_CHECKING:
    from zraft.client.requests import KeyValue
    from zraft.client.sync import Client

PAGE_KEYS = 4096
MOST_PUTS = 128
MOST_BYTES = 1024 * 1024
"""Of one transaction of an import, unless a single value is larger."""
FIELDS = ("key", "value", "create_revision", "mod_revision", "version", "lease")
"""Of a line. Only key and value are needed; the others are what `range -o json` prints, too."""
ONE_LINE = "; write each object on one line, as `jq -c` does, or all in a list"


# --- export


@click.command("export", cls=SessionCommand, short_help="Print keys as JSON lines.")
@click.option("--backup", type=FILE, metavar="FILE", help="Read a backup, not a cluster.")
@revision_option
@click.argument("prefix", default="")
@click.pass_obj
def export_command(session: Session, backup: Path | None, revision: int | None, prefix: str) -> None:
    """Print all keys that begin with PREFIX as JSON lines, as they are at one moment; `import` reads them.

    \b
    zraft-cli export config/ >config.jsonl
    zraft-cli export --backup day1.bak config/site
    """
    if backup is not None:
        if revision is not None:
            raise click.UsageError("a backup has one revision: leave --revision out")
        _print_lines(_entries_in(backup, os.fsencode(prefix)))
        return
    with session.connect() as client:
        try:
            _print_lines(_entries_of(client, os.fsencode(prefix), revision or 0))
        except RevisionCompacted as error:
            if revision is not None:
                raise
            raise Failure(
                "the export is incomplete: its revision was compacted because of concurrent writes. Use "
                "`zraft-cli backup FILE`, then `zraft-cli export --backup FILE`",
                ExitStatus.NO,
            ) from error


def _print_lines(entries: Iterable[KeyValue]) -> None:
    for entry in entries:
        fields = {"key": output.json_bytes(entry.key), "value": output.json_bytes(entry.value)}
        output.print_json({**fields, "lease": entry.lease} if entry.lease else fields)


def _entries_of(client: Client, prefix: bytes, revision: int) -> Iterator[KeyValue]:
    """Yield all entries as of one revision, and hold one page of them at a time."""
    from zraft.statemachine.codec import prefix_end
    from zraft.txn import between

    start, end = prefix, prefix_end(prefix)
    while page := client.range(between(start, end), limit=PAGE_KEYS, revision=revision):
        yield from page
        revision = revision or page.revision
        if not page.more:
            return
        start = page[-1].key + b"\0"


def _entries_in(backup: Path, prefix: bytes) -> Iterator[KeyValue]:
    from zraft import offline
    from zraft.client.values import key_value

    with given_file(backup) as path, progress_bar(f"reads {backup.name}") as show:
        state, _ = offline.read_backup(path, show)
    return map(key_value, offline.entries_in(state.machine, prefix))


# --- inspect


@click.command("inspect", cls=SessionCommand, short_help="Check a backup, and say what is in it.")
@click.argument("file", type=FILE)
@click.pass_obj
def inspect_command(session: Session, file: Path) -> None:
    """Check the backup FILE, and say what is in it. `export --backup FILE` prints its keys."""
    from zraft import offline

    with given_file(file) as path, progress_bar(f"reads {file.name}") as show:
        state, _ = offline.read_backup(path, show)
        size = path.stat().st_size
    machine, term, members = state
    names = {name: {"client": at.client, "peer": at.peer} for name, at in members.members.items()}
    fields = {
        "keys": machine.key_count,
        "revision": machine.revision,
        "leases": machine.lease_count,
        "index": machine.last_applied,
        "term": term,
        "cluster_id": f"{members.cluster_id:016x}",
        "bytes": size,
    }
    session.print(
        {"file": str(file), **fields, "members": names},
        f"{name_of(file)}: whole; {size} bytes, {machine.key_count} keys at revision {machine.revision}\n"
        f"taken after log entry {machine.last_applied} of cluster {members.cluster_id:016x}\n"
        f"members: {members.describe()}",
    )


# --- import


@click.command("import", cls=SessionCommand, short_help="Set the keys in JSON lines.")
@fence_option
@click.argument("file", type=FILE, default="-")
@click.pass_obj
def import_command(session: Session, fence: Holder | None, file: Path) -> None:
    """Set all keys in the JSON lines of FILE, or of stdin, like {"key": "a", "value": "1"}. Takes a JSON list, too.

    All lines are checked before the first key is set. Keys that are not in the file stay as they are. Keys that
    belonged to a lease are left out: whoever had the lease has to set them anew.
    """
    from zraft.txn import put

    source = name_of(file)
    with given_file(file) as path:
        counts = Counter(put is not None for put in _puts(path, source))
        total, left_out = counts[True], counts[False]
        if not path.stat().st_size:
            raise Failure(f"{source} is empty: there is nothing to import", ExitStatus.NO)
        done = 0
        with session.connect() as client, progress_bar(f"{total} keys") as show:
            try:
                for puts in _batches(filter(None, _puts(path, source))):
                    client.txn([], [put(key, value) for key, value in puts.items()], **given(fence=fence))
                    done += len(puts)
                    show(done, total)
            except (ZraftError, KeyboardInterrupt):
                if done:
                    click.echo(f"{done} keys were imported; run the same command again to go on", err=True)
                raise
    session.print({"imported": done}, f"imported {done} keys")
    if left_out:
        words = "keys belonged to a lease and are left out: whoever had the lease has to set them anew"
        click.echo(f"{left_out} {words}", err=True)


def _puts(path: Path, source: str) -> Iterator[tuple[bytes, bytes] | None]:
    """Yield the keys and values in the file; None for a key that belonged to a lease. Ends the program at the first
    entry that is wrong."""
    from zraft.client.requests import checked_key, checked_value

    try:
        for place, data in _entries(path, source):
            with mistakes_in(f"{source}: {place}"):
                fields = check_fields(data, "", FIELDS)
                for name in ("key", "value"):
                    if name not in fields:
                        raise Mistake("", f'the field "{name}" is missing')
                with checked_at(""):
                    key = checked_key(to_bytes(fields["key"], "key"))
                    value = checked_value(to_bytes(fields["value"], "value"))
                belongs_to_lease = to_integer(fields.get("lease", 0), "lease")
            yield None if belongs_to_lease else (key, value)
    except UnicodeDecodeError as error:
        raise Failure(f"{source}: not UTF-8: {error.reason}", ExitStatus.USAGE) from error


def _entries(path: Path, source: str) -> Iterator[tuple[str, Any]]:
    """Yield place and data of each line, or of each item of a list, which is what `range -o json` prints."""
    with open(path, "rb") as file:
        encoding = encoding_of(file.read(4))
    with open(path, encoding=encoding) as lines:
        for number, line in enumerate(lines, 1):
            if line.lstrip().startswith("["):
                items = parse(line + lines.read(), source, number)
                yield from ((f"item {place}", item) for place, item in enumerate(items, 1))
            elif line.strip():
                yield f"line {number}", parse(line, source, number, ONE_LINE)


def _batches(puts: Iterable[tuple[bytes, bytes]]) -> Iterator[dict[bytes, bytes]]:
    """Yield the keys in parts that fit into a transaction. In one of those a key can be set once."""
    batch: dict[bytes, bytes] = {}
    size = 0
    for key, value in puts:
        size += len(key) + len(value)
        if batch and (key in batch or len(batch) == MOST_PUTS or size > MOST_BYTES):
            yield batch
            batch, size = {}, len(key) + len(value)
        batch[key] = value
    if batch:
        yield batch
