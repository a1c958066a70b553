"""zraft-cli export and import: bulk transfer of keys as JSON."""

from __future__ import annotations

import os
import sys
from collections.abc import Iterable, Iterator
from pathlib import Path
from typing import TYPE_CHECKING

import click

from zraft.cli.client_commands.import_file import ImportFile
from zraft.cli.client_commands.import_formats import DECODERS
from zraft.cli.client_commands.key_values import Holder, fence_option, revision_option
from zraft.cli.shared import output
from zraft.cli.shared.files import name_of, progress_bar, seekable_input
from zraft.cli.shared.program import FILE, ExitStatus, Failure
from zraft.cli.shared.session import CliSession, SessionCommand, given
from zraft.errors import RevisionCompacted, ZraftError

if TYPE_CHECKING:
    from zraft.client.sync import Client
    from zraft.client.values import KeyValue

PAGE_KEYS = 4096
MAX_PUTS = 128
MAX_BYTES = 1024 * 1024
"""The size limit of one import transaction. A larger value gets a transaction of its own."""
REVISION_MARGIN = 1_000_000
"""How far beyond etcd's revision a migration continues. Expiring leases advance etcd even after the export."""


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
    from zraft.recipes.replicated.layout import object_name

    objects = []
    for entry in entries:
        if (name := object_name(entry.key, entry.value)) is not None:
            objects.append(name)
        fields = {"key": output.json_bytes(entry.key), "value": output.json_bytes(entry.value)}
        output.print_json({**fields, "lease": entry.lease} if entry.lease else fields)
    if objects:
        output.echo(f"`import` cannot restore {_objects(objects)}: use `zraft-cli objects dump`", err=True)


def _objects(names: list[bytes]) -> str:
    others = f" and {len(names) - 1} more" if len(names) > 1 else ""
    return f"the replicated object '{output.printable(names[0])}'{others}"


def _entries_of(client: Client, prefix: bytes, revision: int) -> Iterator[KeyValue]:
    """Yield all entries at one revision, keeping only one page in memory."""
    from zraft.protocol.codec import prefix_end
    from zraft.txn import between

    start, end = prefix, prefix_end(prefix)
    while page := client.range(between(start, end), limit=PAGE_KEYS, revision=revision):
        yield from page
        revision = revision or page.revision
        if not page.more:
            return
        start = page[-1].key + b"\0"


def _entries_in(backup: Path, prefix: bytes) -> Iterator[KeyValue]:
    from zraft.client.values import key_value
    from zraft.node import offline

    with seekable_input(backup) as path, progress_bar(f"reading {backup.name}") as show:
        state, _ = offline.read_backup(path, show)
    return map(key_value, offline.entries_in(state.machine, prefix))


# --- import


@click.command("import", cls=SessionCommand, short_help="Import keys from JSON, etcd or Consul.")
@fence_option
@click.option("--format", "format_name", type=click.Choice(list(DECODERS)), help="Input format. Default: detect it.")
@click.option("--allow-empty-values", is_flag=True, help="Accept an etcd export in which no key has a value.")
@click.option("--continue-revisions", is_flag=True, help="First advance the revision beyond that of an etcd export.")
@click.argument("file", type=FILE, default="-")
@click.pass_obj
def import_command(
    session: CliSession,
    fence: Holder | None,
    format_name: str | None,
    allow_empty_values: bool,
    continue_revisions: bool,
    file: Path,
) -> None:
    """Import keys from FILE, or from stdin.

    The input is records such as {"key": "a", "value": "1"}, one per line or in a JSON list. A single object such as
    {"a": "1", "b": "2"} also works, unless it has a field named "key" or "value".

    The output of `etcdctl get --prefix "" -w json` and `consul kv export` is recognized, and its base64 is decoded.
    Records that were extracted from it, for example with jq, need --format. To migrate from etcd, add
    --continue-revisions, which requires the admin role and ends running watches.

    The whole input is validated first, but a large import is not atomic. Other keys are left unchanged. Keys that were
    attached to a lease are skipped; their owners must set them again. For replicated objects, use `objects load`.
    """
    from zraft.txn import put

    source = name_of(file)
    with seekable_input(file) as path:
        if not path.stat().st_size:
            raise Failure(f"{source} is empty: there is nothing to import", ExitStatus.FAILED)
        if sys.stderr.isatty():
            output.echo(f"validating {source}", err=True)
        records = ImportFile(path, source, format_name, allow_empty_values)
        total, warnings = records.check()
        if continue_revisions and not records.etcd_revision:
            text = "--continue-revisions needs the header of `etcdctl get -w json`; nothing was imported"
            raise Failure(f"{source}: {text}", ExitStatus.USAGE)
        done = 0
        with session.connect() as client, progress_bar(f"{total} keys") as show:
            if continue_revisions:
                client.advance_revision(records.etcd_revision + REVISION_MARGIN)
            elif total and records.etcd_revision and client.revision() < records.etcd_revision:
                warnings.append(
                    f"the keys got revisions below etcd's ({records.etcd_revision}), so clients that resume from one "
                    "would miss changes: to migrate such clients, repeat the import with --continue-revisions"
                )
            kept = _existing_objects(client, records.objects, warnings)
            try:
                for puts in _batches((key, value) for key, value in records.puts() if not _is_owned(key, kept)):
                    client.txn([], [put(key, value) for key, value in puts.items()], **given(fence=fence))
                    done += len(puts)
                    show(done, total)
            except (ZraftError, KeyboardInterrupt):
                if done:
                    click.echo(f"{done} keys were imported; run the same command again to continue", err=True)
                raise
    session.print({"imported": done}, f"imported {done} keys")
    for warning in warnings:
        click.echo(warning, err=True)


def _existing_objects(client: Client, names: list[bytes], warnings: list[str]) -> set[bytes]:
    """Return the objects whose keys must not be overwritten, and add a warning about them and about the others."""
    from zraft.recipes.replicated.layout import Layout

    existing = [name for name in names if client.get(Layout(name).manifest) is not None]
    advice = "use `zraft-cli objects dump` and `load`"
    if existing:
        warnings.append(f"the keys of {_objects(existing)} were skipped, because it exists: {advice}")
    if copied := sorted(set(names) - set(existing)):
        warnings.append(f"{_objects(copied)} cannot be opened, because an import changes revisions: {advice}")
    return set(existing)


def _is_owned(key: bytes, objects: set[bytes]) -> bool:
    if not objects:
        return False
    from zraft.recipes.replicated.layout import Layout

    names = [key[:at] for at, byte in enumerate(key) if byte == ord("/")]
    return any(name in objects and Layout(name).owns(key) for name in names)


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
