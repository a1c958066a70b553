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
from zraft.cli.client_commands.key_values import Holder, fence_option, revision_option, stale_option, suggesting_stale
from zraft.cli.shared import output
from zraft.cli.shared.files import name_of, progress_bar, seekable_input
from zraft.cli.shared.program import FILE, ExitStatus, Failure, note
from zraft.cli.shared.session import CliSession, SessionCommand, given
from zraft.errors import FutureRevision, InvalidRequest, RevisionCompacted, ZraftError
from zraft.protocol.rejections import Reason, reason_of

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
@stale_option
@click.argument("prefix", default="")
@click.pass_obj
def export_command(session: CliSession, backup: Path | None, revision: int | None, stale: bool, prefix: str) -> None:
    """Print all keys that begin with PREFIX as JSON lines, at a single revision, for use with `import`.

    \b
    zraft-cli export config/ >config.jsonl
    zraft-cli export --backup day1.bak config/site
    """
    start = os.fsencode(prefix)
    if backup is not None:
        if revision is not None or stale:
            raise click.UsageError(f"{'--stale' if stale else '--revision'} cannot be used with --backup")
        _print_lines(_entries_in(backup, start), start)
        return
    with session.connect() as client, suggesting_stale(not stale):
        try:
            _print_lines(_entries_of(client, start, revision or 0, stale), start)
        except (RevisionCompacted, FutureRevision) as error:
            if revision is not None:
                raise
            why = "its revision was compacted because of concurrent writes"
            if isinstance(error, FutureRevision):
                why = "it had to continue on a node that has not reached its revision"
            advice = f"Use `zraft-cli backup{' --stale' * stale} FILE`, then `zraft-cli export --backup FILE`"
            raise Failure(f"the export is incomplete: {why}. {advice}", ExitStatus.FAILED) from error


def _print_lines(entries: Iterable[KeyValue], prefix: bytes = b"") -> None:
    from zraft.recipes.replicated.store.layout import object_name

    objects, is_empty = [], True
    for entry in entries:
        is_empty = False
        if (name := object_name(entry.key, entry.value)) is not None:
            objects.append(name)
        output.print_json(output.json_entry(entry, ("key", "value")))
    if is_empty:
        output.note_wildcard(prefix)
    if objects:
        note(f"an import cannot restore {_objects(objects)}: use `zraft-cli objects dump NAME FILE`")


def _objects(names: list[bytes]) -> str:
    others = f" and {len(names) - 1} more" if len(names) > 1 else ""
    return f"the replicated object '{output.printable(names[0])}'{others}"


def _entries_of(client: Client, prefix: bytes, revision: int, stale: bool) -> Iterator[KeyValue]:
    """Yield all entries at one revision, keeping only one page in memory."""
    from zraft.protocol.codec import prefix_end
    from zraft.txn import between

    start, end = prefix, prefix_end(prefix)
    while page := client.range(between(start, end), limit=PAGE_KEYS, revision=revision, **given(stale=stale or None)):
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
    attached to a lease are skipped; their owners must set them again. A key that is overwritten loses its lease, which
    is reported. Delayed jobs become due immediately. For replicated objects, use `objects load`.
    """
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
        done = detached = 0
        with session.connect() as client, progress_bar(output.counted(total, "key")) as show:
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
                    for written, leased in _write_in_parts(client, puts, fence):
                        done += written
                        detached += leased
                        show(done, total)
            except (ZraftError, KeyboardInterrupt):
                if done:
                    note(f"imported {output.counted(done, 'key')} so far; run the same command again to continue")
                raise
            finally:
                if detached:  # also after an error, because the next attempt would find no lease
                    keys = output.counted(detached, "key")
                    note(f"warning: overwrote {keys} with a lease; imported keys never expire")
    session.print({"imported": done}, f"imported {done} keys")  # also for one key: scripts parse this line
    for warning in warnings:
        note(warning)


def _write_in_parts(client: Client, puts: dict[bytes, bytes], fence: Holder | None) -> Iterator[tuple[int, int]]:
    """Set keys. After each transaction, yield how many it has set, and how many of those lost a lease.

    The replaced values count toward the limit of a transaction too, and only the cluster knows their size.
    """
    try:
        yield len(puts), _write(client, puts, fence)
    except InvalidRequest as error:
        if len(puts) == 1 or reason_of(error) is not Reason.TOO_MANY_CHANGES:
            raise
        items, half = list(puts.items()), len(puts) // 2
        for part in (items[:half], items[half:]):
            yield from _write_in_parts(client, dict(part), fence)


def _write(client: Client, puts: dict[bytes, bytes], fence: Holder | None) -> int:
    """Set keys in one transaction, and return how many of them lost a lease."""
    from zraft import txn

    writes = [txn.put(key, value) for key, value in puts.items()]
    # Few imports replace leased keys, so the first attempt only checks that there are none.
    if client.txn([txn.key(key).lease == 0 for key in puts], writes, **given(fence=fence)).succeeded:
        return 0
    reads = txn.txn(then=[txn.range(txn.key(key), keys_only=True) for key in puts])
    before, _ = client.txn([], [reads, txn.txn(then=writes)], **given(fence=fence)).results
    return sum(entry.lease != 0 for found in before.results for entry in found)


def _existing_objects(client: Client, names: list[bytes], warnings: list[str]) -> set[bytes]:
    """Return the objects whose keys must not be overwritten, and add a warning about them and about the others."""
    from zraft.recipes.replicated.store.layout import Layout

    existing = [name for name in names if client.get(Layout(name).manifest) is not None]
    advice = "use `zraft-cli objects dump NAME FILE` and `zraft-cli objects load NAME FILE`"
    if existing:
        warnings.append(f"the keys of {_objects(existing)} were skipped, because it exists: {advice}")
    if copied := sorted(set(names) - set(existing)):
        warnings.append(f"{_objects(copied)} cannot be opened, because an import changes revisions: {advice}")
    return set(existing)


def _is_owned(key: bytes, objects: set[bytes]) -> bool:
    if not objects:
        return False
    from zraft.recipes.replicated.store.layout import Layout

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
