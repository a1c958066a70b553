"""zraft-cli quota and usage: limit and show what applications store."""

import os
import sys

import click

from zraft.cli.client_commands.administration.separators import allow_overlap_option, separator_error
from zraft.cli.shared import output
from zraft.cli.shared.program import ExitStatus, Failure, Parsed, WholeNumber
from zraft.cli.shared.session import CliSession, SessionCommand, SessionGroup
from zraft.protocol.query_schema import MAX_USAGE_GROUPS
from zraft.system.sizes import format_size, parse_size
lazy from zraft.client.usage import PrefixQuota, Usage

_PREFIX = Parsed("prefix", os.fsencode)
_prefix_argument = click.argument("prefix", type=_PREFIX)


@click.group("quota", cls=SessionGroup, short_help="Limit the keys of one application.")
def quota_group() -> None:
    """Limit the space that the keys under a prefix may take, so that one application cannot fill the store.

    \b
    zraft-cli quota set shop/ 100MiB
    zraft-cli quota list
    """


@quota_group.command("set")
@_prefix_argument
@click.argument("size", type=Parsed("size", parse_size))
@allow_overlap_option
@click.pass_obj
def set_command(session: CliSession, prefix: bytes, size: int, allow_overlap: bool) -> None:
    """Set or change the quota of PREFIX. SIZE is in bytes, or has a unit as in 500kB or 1.5GiB.

    Each key counts with its value, plus 256 bytes. Data above the quota stays intact, and can shrink or be deleted.
    End a new PREFIX with a separator, such as /. One prefix with a quota cannot contain another, even with
    --allow-overlap. Requires the admin role.
    """
    if not size:
        raise click.UsageError("SIZE must be at least 1 byte: to remove a quota, run `zraft-cli quota remove PREFIX`")
    with session.connect() as client:
        error = None if allow_overlap else separator_error(os.fsdecode(prefix))
        if error and all(each.prefix != prefix for each in client.quotas()):
            raise error
        quota = client.set_quota(prefix, size, allow_overlap=True)  # checked above, to name the option
    name = output.printable(prefix)
    session.print(_as_json(quota), f"{name} uses {format_size(quota.used_bytes)} of {format_size(quota.quota_bytes)}")
    if quota.used_bytes >= quota.quota_bytes:
        output.echo(f"warning: {name} has reached its quota, so writes that add data to it will fail", err=True)


@quota_group.command("remove")
@_prefix_argument
@click.pass_obj
def remove_command(session: CliSession, prefix: bytes) -> None:
    """Remove the quota of PREFIX, and keep its keys. Exits with status 1 if it has none."""
    with session.connect() as client:
        if not client.remove_quota(prefix):
            raise Failure(
                f"the prefix '{output.printable(prefix)}' has no quota: see `zraft-cli quota list`", ExitStatus.FAILED
            )
    session.print({"prefix": output.json_bytes(prefix)}, f"removed the quota of {output.printable(prefix)}")


@quota_group.command("list")
@click.pass_obj
def list_command(session: CliSession) -> None:
    """List the quotas and how much of each is used."""
    with session.connect() as client:
        quotas = client.quotas()
    rows = [
        (output.printable(each.prefix), _size_cell(each.used_bytes), _size_cell(each.quota_bytes), _fullness(each))
        for each in quotas
    ]
    session.print_table(list(map(_as_json, quotas)), ("PREFIX", "USED", "QUOTA", "FULL"), rows)


def _fullness(quota: PrefixQuota) -> str:
    return f"{100 * quota.used_bytes // quota.quota_bytes}%" if quota.is_counted else "counting"


def _as_json(quota: PrefixQuota) -> dict[str, object]:
    return {**quota._asdict(), "prefix": output.json_bytes(quota.prefix)}


@click.command("usage", cls=SessionCommand, short_help="Show what takes the space.")
@click.argument("prefix", type=_PREFIX, default="")
@click.option(
    "--limit", type=WholeNumber(1, MAX_USAGE_GROUPS), default=20, show_default=True, help="How many prefixes to list."
)
@click.pass_obj
def usage_command(session: CliSession, prefix: bytes, limit: int) -> None:
    """Show what counts against the quota: keys by prefix, and keys and leases by application.

    Keys are grouped up to the next slash after PREFIX. An application has the keys that its credentials may write, and
    the leases that it has granted. Restricted credentials show only what they may read, and their own leases.
    """
    with session.connect() as client:
        usage = client.usage(prefix, limit=limit)
    if not usage.keys:
        output.reject_pattern(prefix)
    if session.as_json:
        prefixes = [{**each._asdict(), "prefix": output.json_bytes(each.prefix)} for each in usage.prefixes]
        applications = [each._asdict() for each in usage.applications]
        output.print_json({**usage._asdict(), "prefixes": prefixes, "applications": applications})
    else:
        _print_usage(usage)


def _print_usage(usage: Usage) -> None:
    rows = [(output.printable(prefix), keys, key_bytes) for prefix, keys, key_bytes in usage.prefixes]
    if other_keys := usage.keys - sum(each.keys for each in usage.prefixes):
        rows.append(("(other keys)", other_keys, usage.key_bytes - sum(each.key_bytes for each in usage.prefixes)))
    rows.append(("(all keys)", usage.keys, usage.key_bytes))
    output.print_table(("PREFIX", "KEYS", "SIZE"), [(name, str(keys), _size_cell(size)) for name, keys, size in rows])
    if usage.applications:
        click.echo()
        output.print_table(
            ("APPLICATION", "KEYS", "KEY_SIZE", "LEASES", "LEASE_SIZE"),
            [
                (name, str(keys), _size_cell(key_bytes), str(leases), _size_cell(lease_bytes))
                if name
                else ("(unrestricted)", "-", "-", str(leases), _size_cell(lease_bytes))
                for name, keys, key_bytes, leases, lease_bytes in usage.applications
            ],
        )


def _size_cell(size_bytes: int) -> str:
    """Return a size for a table: with a unit on a terminal, and in bytes for scripts."""
    return format_size(size_bytes) if sys.stdout.isatty() else str(size_bytes)
