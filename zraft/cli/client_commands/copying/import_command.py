"""zraft-cli import: checks the input and the cluster, and only then writes, in several transactions."""

import sys
from collections.abc import Iterator
from itertools import batched
from pathlib import Path

import click

from zraft.cli.client_commands.copying.import_checks import check_keys, continue_revisions_of
from zraft.cli.client_commands.copying.import_file import ImportFile
from zraft.cli.client_commands.copying.import_formats import DECODERS, ImportRecord
from zraft.cli.client_commands.copying.import_plan import Choices, ImportPlan, in_batches
from zraft.cli.client_commands.keys.key_values import Holder, fence_option
from zraft.cli.shared import output
from zraft.cli.shared.files import FILE, name_of, progress_bar, seekable_input
from zraft.cli.shared.program import TTL, ExitStatus, Failure, note
from zraft.cli.shared.session import CliSession, SessionCommand, given
from zraft.errors import InvalidRequest, Unavailable, ZraftError
from zraft.protocol.limits import MAX_LIST
from zraft.protocol.rejections import Reason, reason_of
lazy from zraft.cli.client_commands.copying.import_jobs import keys_of_moved_jobs
lazy from zraft.client.sync import Client
lazy from zraft.txn import put, txn

MAX_PUTS = 1000
"""Per transaction, each of which waits for a disk sync. With its nested lists and a fence, it fits MAX_OPERATIONS."""


@click.command("import", cls=SessionCommand, short_help="Import keys from JSON, etcd or Consul.")
@fence_option
@click.option("--format", "format_name", type=click.Choice(list(DECODERS)), help="Input format. Default: detect it.")
@click.option("--leased-ttl", type=TTL, metavar="S", help="Give this TTL to leased keys whose time left is unknown.")
@click.option("--skip-leased", is_flag=True, help="Omit all keys that had a lease.")
@click.option("--overwrite-leased", is_flag=True, help="Replace existing keys that have a lease, which they lose.")
@click.option("--skip-objects", is_flag=True, help="Omit the keys of replicated objects.")
@click.option("--drop-flags", is_flag=True, help="Import keys without their Consul flags.")
@click.option("--allow-empty-values", is_flag=True, help="Accept an etcd export in which no key has a value.")
@click.option("--continue-revisions", is_flag=True, help="Advance the revision beyond etcd's, even if keys exist.")
@click.option("--ignore-revisions", is_flag=True, help="Import an etcd export without advancing the revision.")
@click.argument("file", type=FILE, default="-")
@click.pass_obj
def import_command(
    session: CliSession,
    fence: Holder | None,
    format_name: str | None,
    leased_ttl: float | None,
    skip_leased: bool,
    overwrite_leased: bool,
    skip_objects: bool,
    drop_flags: bool,
    allow_empty_values: bool,
    continue_revisions: bool,
    ignore_revisions: bool,
    file: Path,
) -> None:
    """Import keys from FILE, or from stdin.

    The input is records such as {"key": "a", "value": "1"}, one per line or in a JSON list. A record may have a "ttl"
    in seconds. A single object such as {"a": "1", "b": "2"} also works, unless it has a field named "key" or "value".

    The output of `etcdctl get --prefix "" -w json` and `consul kv export` is recognized, and its base64 is decoded.
    Records that were extracted from it, for example with jq, need --format. An empty cluster continues etcd's
    revisions, which requires the admin role and ends running watches.

    An exported key keeps its time of expiry, and is omitted with a note if that has passed. A delayed job keeps its due
    time. A job that its queue still has, even as a dead letter, is not added again. The keys of locks, elections,
    parties and claims are neither imported nor replaced.

    The whole input and the permissions are checked first. If anything would be lost, nothing is written, and the error
    names the option that accepts the loss. A large import is not atomic. Other keys are left unchanged.
    """
    if leased_ttl and skip_leased:
        raise click.UsageError("--leased-ttl and --skip-leased are mutually exclusive")
    if continue_revisions and ignore_revisions:
        raise click.UsageError("--continue-revisions and --ignore-revisions are mutually exclusive")
    source = name_of(file)
    with seekable_input(file) as path:
        if not path.stat().st_size:
            raise Failure(f"{source} is empty: there is nothing to import", ExitStatus.FAILED)
        if sys.stderr.isatty():
            output.echo(f"validating {source}", err=True)
        records = ImportFile(path, source, format_name, allow_empty_values, skip_leased)
        plan = ImportPlan(records, Choices(leased_ttl, skip_leased, skip_objects, drop_flags))
        with session.connect() as client:
            kept = check_keys(client, plan, overwrite_leased)
            if plan.queues:  # the recipes are slow to import
                kept |= keys_of_moved_jobs(client, plan)
            if continue_revisions or (records.is_from_etcd and not ignore_revisions):
                continue_revisions_of(client, records, is_forced=continue_revisions)
            done = _write_all(client, plan, kept, fence)
    if plan.expired.count:
        note(f"skipped {plan.expired} whose time of expiry has passed")
    # The text is the same for one key, because scripts parse it.
    session.print({"imported": done, "skipped": plan.total - done}, f"imported {done} keys")


def _write_all(client: Client, plan: ImportPlan, kept: set[bytes], fence: Holder | None) -> int:
    """Write the records whose keys are not to be `kept`, and return their number."""
    done = 0
    try:
        with progress_bar(output.counted(plan.total, "key")) as show:
            for batch in in_batches((record for record in plan.writes() if record.key not in kept), MAX_PUTS):
                for written in _write_in_parts(client, batch, fence):
                    done += written
                    show(done, plan.total)
            show(plan.total, plan.total)
    except (ZraftError, KeyboardInterrupt) as error:
        if done:
            first = "" if isinstance(error, Unavailable | KeyboardInterrupt) else "resolve the error below, and "
            note(f"imported {output.counted(done, 'key')} so far; {first}run the same command again to continue")
        raise
    return done


def _write_in_parts(client: Client, batch: list[ImportRecord], fence: Holder | None) -> Iterator[int]:
    """Set keys. After each transaction, yield how many it has set.

    The replaced values count toward the limit of a transaction too, and only the cluster knows their size.
    """
    operations = [put(each.key, each.value, ttl=each.left) for each in batch]
    if len(operations) > MAX_LIST:
        operations = [txn(then=part) for part in batched(operations, MAX_LIST, strict=False)]
    try:
        client.txn([], operations, **given(fence=fence))
    except InvalidRequest as error:
        if len(batch) == 1 or reason_of(error) is not Reason.TOO_MANY_CHANGES:
            raise
        half = len(batch) // 2
        for part in (batch[:half], batch[half:]):
            yield from _write_in_parts(client, part, fence)
    else:
        yield len(batch)
