"""zraft-cli export, import and inspect: bulk transfer of keys as JSON, and verification of backups."""

from __future__ import annotations

import json
import os
import re
from collections import Counter
from collections.abc import Iterable, Iterator
from contextlib import suppress
from pathlib import Path
from typing import IO, TYPE_CHECKING, Any

import click

from zraft.cli.client_commands.json_input import (
    InputError,
    check_fields,
    checked_at,
    input_errors_in,
    parse,
    shown,
    to_bytes,
    to_integer,
)
from zraft.cli.client_commands.key_values import Holder, fence_option, revision_option
from zraft.cli.shared import output
from zraft.cli.shared.files import name_of, progress_bar, seekable_input
from zraft.cli.shared.program import FILE, ExitStatus, Failure
from zraft.cli.shared.session import CliSession, SessionCommand, given
from zraft.config.lenient import encoding_of
from zraft.errors import RevisionCompacted, ZraftError

if TYPE_CHECKING:
    from zraft.client.requests import KeyValue
    from zraft.client.sync import Client

PAGE_KEYS = 4096
MAX_PUTS = 128
MAX_BYTES = 1024 * 1024
"""The size limit of one import transaction. A larger value gets a transaction of its own."""
FIELDS = ("key", "value", "create_revision", "mod_revision", "version", "lease")
"""The fields of an import record. Only key and value are required; `range -o json` and `export` add the others."""
ONE_LINE = '; write each object on one line, as `jq -c` does, or in a list ("key" or "value" marks a record)'
_RECORD_FIELD = re.compile(r'"(key|value)"\s*:', re.IGNORECASE)


# --- export


@click.command("export", cls=SessionCommand, short_help="Print keys as JSON lines.")
@click.option("--backup", type=FILE, metavar="FILE", help="Read a backup, not a cluster.")
@revision_option
@click.argument("prefix", default="")
@click.pass_obj
def export_command(session: CliSession, backup: Path | None, revision: int | None, prefix: str) -> None:
    """Print all keys that begin with PREFIX as JSON lines, at a single revision, for use with `import`.

    \b
    zraft-cli export config/ >config.jsonl
    zraft-cli export --backup day1.bak config/site
    """
    if backup is not None:
        if revision is not None:
            raise click.UsageError("--revision cannot be used with --backup")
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
                ExitStatus.FAILED,
            ) from error


def _print_lines(entries: Iterable[KeyValue]) -> None:
    for entry in entries:
        fields = {"key": output.json_bytes(entry.key), "value": output.json_bytes(entry.value)}
        output.print_json({**fields, "lease": entry.lease} if entry.lease else fields)


def _entries_of(client: Client, prefix: bytes, revision: int) -> Iterator[KeyValue]:
    """Yield all entries at one revision, keeping only one page in memory."""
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

    with seekable_input(backup) as path, progress_bar(f"reading {backup.name}") as show:
        state, _ = offline.read_backup(path, show)
    return map(key_value, offline.entries_in(state.machine, prefix))


# --- inspect


@click.command("inspect", cls=SessionCommand, short_help="Verify and summarize a backup.")
@click.argument("file", type=FILE)
@click.pass_obj
def inspect_command(session: CliSession, file: Path) -> None:
    """Verify the backup FILE and print a summary. Use `export --backup FILE` to print its keys."""
    from zraft import offline

    with seekable_input(file) as path, progress_bar(f"reading {file.name}") as show:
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


@click.command("import", cls=SessionCommand, short_help="Import keys from JSON.")
@fence_option
@click.argument("file", type=FILE, default="-")
@click.pass_obj
def import_command(session: CliSession, fence: Holder | None, file: Path) -> None:
    """Import keys from FILE, or from stdin.

    The input is records such as {"key": "a", "value": "1"}, one per line or in a JSON list. A single object such as
    {"a": "1", "b": "2"} also works, unless it has a field named "key" or "value".

    The whole input is validated first, but a large import is not atomic. Other keys are left unchanged. Keys that were
    attached to a lease are skipped; their owners must set them again.
    """
    from zraft.txn import put

    source = name_of(file)
    with seekable_input(file) as path:
        counts = Counter(put is not None for put in _puts(path, source))
        total, left_out = counts[True], counts[False]
        if not path.stat().st_size:
            raise Failure(f"{source} is empty: there is nothing to import", ExitStatus.FAILED)
        done = 0
        with session.connect() as client, progress_bar(f"{total} keys") as show:
            try:
                for puts in _batches(filter(None, _puts(path, source))):
                    client.txn([], [put(key, value) for key, value in puts.items()], **given(fence=fence))
                    done += len(puts)
                    show(done, total)
            except (ZraftError, KeyboardInterrupt):
                if done:
                    click.echo(f"{done} keys were imported; run the same command again to continue", err=True)
                raise
    session.print({"imported": done}, f"imported {done} keys")
    if left_out:
        message = "keys were skipped because they were attached to a lease; their owners must set them again"
        click.echo(f"{left_out} {message}", err=True)


def _puts(path: Path, source: str) -> Iterator[tuple[bytes, bytes] | None]:
    """Yield each key and value in the file, or None for a leased key. Raises Failure at the first invalid record."""
    from zraft.client.requests import checked_key, checked_value

    try:
        for location, data in _entries(path, source):
            with input_errors_in(f"{source}: {location}"):
                fields = check_fields(data, "", FIELDS)
                for name in ("key", "value"):
                    if name not in fields:
                        raise InputError("", f'the field "{name}" is missing')
                with checked_at(""):
                    key = checked_key(to_bytes(fields["key"], "key"))
                    value = checked_value(to_bytes(fields["value"], "value"))
                belongs_to_lease = to_integer(fields.get("lease", 0), "lease")
            yield None if belongs_to_lease else (key, value)
    except UnicodeDecodeError as error:
        raise Failure(f"{source}: not UTF-8: {error.reason}", ExitStatus.USAGE) from error


def _entries(path: Path, source: str) -> Iterator[tuple[str, Any]]:
    """Yield the location and data of each record: a line, a list item, or a field of a plain object."""
    with open(path, "rb") as file:
        encoding = encoding_of(file.read(4))
    with open(path, encoding=encoding) as lines:
        if (plain := _plain_object(lines, source)) is not None:
            yield from ((f"field {shown(key)}", {"key": key, "value": value}) for key, value in plain.items())
            return
        lines.seek(0)
        for number, line in enumerate(lines, 1):
            if line.lstrip().startswith("["):
                items = parse(line + lines.read(), source, number)
                yield from ((f"item {location}", item) for location, item in enumerate(items, 1))
            elif line.strip():
                yield f"line {number}", parse(line, source, number, ONE_LINE)


def _plain_object(file: IO[str], source: str) -> dict[str, Any] | None:
    """Return the file's contents if they are a single object that cannot be a record, even a misspelled one."""
    first = next((line for line in file if line.strip()), "")
    if not first.lstrip().startswith("{") or _RECORD_FIELD.search(first):
        return None  # decided by the first line, so that a large export is never loaded whole
    file.seek(0)
    text = file.read()
    with suppress(ValueError, RecursionError):  # `parse` reports these with their location
        fields, end = json.JSONDecoder().raw_decode(text.strip())
        if end < len(text.strip()) or any(name.lower() in ("key", "value") for name in fields):
            return None
    return dict(parse(text, source))


def _batches(puts: Iterable[tuple[bytes, bytes]]) -> Iterator[dict[bytes, bytes]]:
    """Split puts into batches that each fit in a transaction, which may set a key only once."""
    batch: dict[bytes, bytes] = {}
    size = 0
    for key, value in puts:
        size += len(key) + len(value)
        if batch and (key in batch or len(batch) == MAX_PUTS or size > MAX_BYTES):
            yield batch
            batch, size = {}, len(key) + len(value)
        batch[key] = value
    if batch:
        yield batch
