"""zraft-cli set, get, delete, cas and increment."""

import os
import sys
from collections.abc import Iterator
from contextlib import contextmanager
from typing import Any, NamedTuple

import click

from zraft.cli.shared import output
from zraft.cli.shared.files import stdin
from zraft.cli.shared.program import TTL, ExitStatus, Failure, Parsed, WholeNumber, note
from zraft.cli.shared.session import CliSession, SessionCommand, given
from zraft.errors import InvalidRequest, Unavailable, ZraftError
from zraft.protocol.limits import MAX_LARGE_VALUE_BYTES, MAX_SIGNED, MIN_SIGNED
from zraft.protocol.rejections import Reason, reason_of
lazy from zraft.cli.client_commands.keys.expiry import leases_of
lazy from zraft.client.sync import Client
lazy from zraft.client.values import KeyValue
lazy from zraft.txn import Comparison, between, delete, key

MAX_DELETE_BATCH = 4096
"""The maximum number of keys that one transaction may change."""

revision_option = click.option(
    "--revision",
    type=WholeNumber(min=1),
    metavar="N",
    help="Read at this past revision, which must not have been compacted.",
)
stale_option = click.option(
    "--stale", is_flag=True, help="Read from any node, even without a quorum. Recent writes may be missing."
)


@contextmanager
def suggesting_stale(is_useful: bool) -> Iterator[None]:
    """Name --stale in the error of a read that times out within the block, unless it would fail in the same way."""
    try:
        yield
    except Unavailable as error:
        if not is_useful or reason_of(error) in (Reason.NO_CONNECTION, Reason.CREDENTIALS_REVOKED, Reason.NO_CLUSTER):
            raise
        advice = "without a quorum, --stale reads from any running node"
        raise Failure(f"{error}; {advice}", ExitStatus.UNAVAILABLE) from error


def _as_json(session: CliSession, client: Client, entry: KeyValue, stale: bool) -> dict[str, object]:
    leases = {} if stale else leases_of(client, [entry], session.timeout)  # only the leader knows the remaining time
    return output.json_entry(entry, leases=leases)


class Holder(NamedTuple):
    """The holder of a lock or an election, as `lock` and `elect` describe it in ZRAFT_FENCE: TOKEN:KEY."""

    token: int
    key: bytes

    @classmethod
    def parse(cls, text: str) -> Holder:
        token, _, key = text.partition(":")
        if not (token.isdecimal() and int(token) and key):  # token 0 would match an absent key
            raise ValueError(f"expected $ZRAFT_FENCE, which `lock` and `elect` set for their command, not {text!r}")
        return cls(int(token), os.fsencode(key))

    @property
    def held(self) -> Comparison:
        return key(self.key).create_revision == self.token


fence_option = click.option(
    "--fence",
    type=Parsed("FENCE", Holder.parse),
    help='Write only while a lock is held. Under `lock` or `elect`, pass "$ZRAFT_FENCE".',
)
ttl_option = click.option(
    "--ttl", type=TTL, metavar="S", help="Delete the key after this time, such as 30 or 5m, unless it is set again."
)
lease_option = click.option("--lease", type=int, metavar="ID", help="Attach the key to this lease.")


def _nonempty(key: str) -> str:
    if not key:
        raise ValueError("it is empty: is a shell variable unset?")
    return key


_written_key_argument = click.argument("key", type=Parsed("text", _nonempty))


def _put_options(ttl: float | None, lease: int | None, fence: Holder | None) -> dict[str, Any]:
    if ttl and lease:
        raise click.UsageError("--ttl and --lease are mutually exclusive")
    return given(ttl=ttl, lease=lease, fence=fence)


@click.command("set", cls=SessionCommand, short_help="Set a key to a value.")
@ttl_option
@lease_option
@fence_option
@_written_key_argument
@click.argument("value")
@click.pass_obj
def set_command(
    session: CliSession, ttl: float | None, lease: int | None, fence: Holder | None, key: str, value: str
) -> None:
    """Set KEY to VALUE and print the new revision. If VALUE is -, it is read verbatim from stdin."""
    options = _put_options(ttl, lease, fence)
    data = stdin().read(MAX_LARGE_VALUE_BYTES + 1) if value == "-" else os.fsencode(value)
    if len(data) > MAX_LARGE_VALUE_BYTES:
        raise Failure(f"the value is too large: the limit is {MAX_LARGE_VALUE_BYTES:,} bytes", ExitStatus.FAILED)
    with session.connect() as client:
        revision = client.set(os.fsencode(key), data, **options)
    session.print({"revision": revision}, revision)


@click.command("get", cls=SessionCommand, short_help="Print the value of a key.")
@click.option("--raw", is_flag=True, help="Write the exact bytes of the value, without a trailing newline.")
@revision_option
@stale_option
@click.argument("key")
@click.pass_obj
def get_command(session: CliSession, raw: bool, revision: int | None, stale: bool, key: str) -> None:
    """Print the value of KEY. Exits with status 1 if the key does not exist.

    A newline is appended unless the value contains a NUL byte. Use --raw to save a value to a file unchanged.
    On a terminal, control characters are escaped.

    With -o json, a key that expires also has its `lease`, the lease's `ttl`, the seconds `left`, and `expires_at` in
    Unix time.

    Example: zraft-cli get --raw site.crt >site.crt
    """
    with session.connect() as client, suggesting_stale(not stale):
        entry = client.get_entry(os.fsencode(key), **given(revision=revision, stale=stale or None))
        if entry is not None and session.as_json and not raw:
            output.print_json(_as_json(session, client, entry, stale))
            return
    if entry is None:
        session.print(None, None)
        output.note_wildcard(os.fsencode(key))
        raise Failure(f"{key!r} does not exist", ExitStatus.FAILED)
    if raw:
        click.echo(entry.value, nl=False)
    elif sys.stdout.isatty():
        click.echo(output.printable_text(entry.value))
    else:
        click.echo(entry.value, nl=b"\0" not in entry.value)


@click.command("delete", cls=SessionCommand, short_help="Delete a key, or all keys with a prefix.")
@click.option("--prefix", is_flag=True, help="Delete all keys that begin with KEY; prompts first on a terminal.")
@click.option("--yes", is_flag=True, help="With --prefix: skip the confirmation.")
@fence_option
@click.argument("key")
@click.pass_obj
def delete_command(session: CliSession, prefix: bool, yes: bool, fence: Holder | None, key: str) -> None:
    """Delete KEY. Exits with status 1 if nothing was deleted.

    With --prefix, keys are deleted in transactions of up to 4,096 keys, so a large deletion is not atomic.
    """
    can_ask = sys.stdin is not None and sys.stdin.isatty()
    if prefix and not key and not yes and not can_ask:
        raise click.UsageError("an empty prefix means all keys: add --yes if you want to delete them all")
    with session.connect() as client:
        if prefix:
            count = _delete_prefix(client, os.fsencode(key), fence, ask=not yes and can_ask)
        else:
            count = int(client.delete(os.fsencode(key), **given(fence=fence)))
    text = (f"deleted {count}" if prefix else "deleted") if count else None
    session.print({"deleted": count if prefix else bool(count)}, text)
    if not count:
        output.note_wildcard(os.fsencode(key))
        raise Failure(f"no key begins with {key!r}" if prefix else f"{key!r} does not exist", ExitStatus.FAILED)


def _delete_prefix(client: Client, prefix: bytes, fence: Holder | None, ask: bool) -> int:
    if ask:
        count = client.range(prefix, limit=0).total
        scope = f"with the prefix {output.printable(prefix)!r}" if prefix else "in the cluster"
        if count and not click.confirm(f"Delete {output.counted(count, 'key')} {scope}?", err=True):
            raise Failure("nothing was deleted", ExitStatus.FAILED)
    count, batch_size = 0, MAX_DELETE_BATCH
    try:
        while keys := client.range(prefix, limit=batch_size, keys_only=True):
            keys_to_last = between(keys[0].key, keys[-1].key + b"\0")
            try:
                count += client.txn([], [delete(keys_to_last)], **given(fence=fence)).results[0]
            except InvalidRequest:  # the batch is too large for one transaction
                if batch_size == 1:
                    raise
                batch_size = max(1, batch_size // 8)
    except ZraftError, KeyboardInterrupt:
        if count:
            note(f"deleted {output.counted(count, 'key')} so far; run the same command again to continue")
        raise
    return count


@click.command("cas", cls=SessionCommand, short_help="Compare and swap the value of a key.")
@click.option("--absent", is_flag=True, help="Require that the key does not exist: cas --absent KEY NEW.")
@ttl_option
@lease_option
@fence_option
@_written_key_argument
@click.argument("values", nargs=-1, required=True, metavar="[OLD] NEW")
@click.pass_obj
def cas_command(
    session: CliSession,
    absent: bool,
    ttl: float | None,
    lease: int | None,
    fence: Holder | None,
    key: str,
    values: tuple[str, ...],
) -> None:
    """Atomically set KEY to NEW if its current value is OLD. Exits with status 1 if the comparison fails."""
    if len(values) != (1 if absent else 2):
        raise click.UsageError("expected KEY OLD NEW, or --absent KEY NEW")
    if values[-1] == "-":  # `set` reads stdin for it, but a script may mean a dash
        raise click.UsageError('NEW cannot be -: use "$(cat)" for text from stdin, or `zraft-cli txn` to store a dash')
    expected = None if absent else os.fsencode(values[0])
    options = _put_options(ttl, lease, fence)
    with session.connect() as client:
        swapped = client.cas(os.fsencode(key), expected, os.fsencode(values[-1]), **options)
    session.print({"swapped": swapped}, "swapped" if swapped else None)
    if not swapped:
        what = "already exists" if absent else "has a different value or does not exist"
        raise Failure(f"not swapped: {key!r} {what}", ExitStatus.FAILED)


@click.command("increment", cls=SessionCommand, short_help="Atomically add to the integer in a key.")
@click.option(
    "--by",
    type=WholeNumber(MIN_SIGNED, MAX_SIGNED),
    default=1,
    metavar="N",
    help="Add N instead of 1; may be negative.",
)
@fence_option
@_written_key_argument
@click.pass_obj
def increment_command(session: CliSession, by: int, fence: Holder | None, key: str) -> None:
    """Atomically add to the integer in KEY, and print the new value. A missing key counts as 0.

    The value and the sum must be signed 64-bit integers in decimal, without spaces, a newline, a plus sign or leading
    zeros. Otherwise nothing changes, and the exit status is 1.
    """
    with session.connect() as client:
        value = client.increment(os.fsencode(key), by, **given(fence=fence))
    session.print({"value": value}, str(value))
