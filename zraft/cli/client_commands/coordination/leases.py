"""zraft-cli lease: grants, renews, revokes and inspects leases."""

import click

from zraft.cli.shared import output
from zraft.cli.shared.program import TTL, ExitStatus, Failure
from zraft.cli.shared.session import CliSession, SessionGroup
lazy from zraft.client.leases import LeaseState

REVOKED_AT_ONCE = 2000

_lease_argument = click.argument("lease", metavar="ID", type=int)


@click.group("lease", cls=SessionGroup)
def lease_group() -> None:
    """Manage leases. Keys attached to a lease are deleted when it expires or is revoked.

    \b
    ID=$(zraft-cli lease grant 30)
    zraft-cli set --lease $ID services/web/1 10.0.0.1:80
    zraft-cli lease renew $ID        # at least every 30 seconds
    """


@lease_group.command("grant")
@click.argument("ttl", type=TTL, metavar="SECONDS")
@click.pass_obj
def grant_command(session: CliSession, ttl: float) -> None:
    """Grant a lease and print its ID. The lease expires unless it is renewed within SECONDS, such as 30 or 5m."""
    with session.connect() as client:
        state = client.grant_lease(ttl)
    session.print(_as_json(state), state.id)


@lease_group.command("renew")
@_lease_argument
@click.pass_obj
def renew_command(session: CliSession, lease: int) -> None:
    """Reset a lease to its full TTL. Exits with status 1 if the lease no longer exists."""
    with session.connect() as client:
        state = client.renew_lease(lease)
    session.print(_as_json(state), f"lasts for {state.left:g} s")


@lease_group.command("revoke")
@click.argument("lease", metavar="[ID]", type=int, required=False)
@click.option("--owner", metavar="NAME", help="Revoke all leases of this application instead.")
@click.pass_obj
def revoke_command(session: CliSession, lease: int | None, owner: str | None) -> None:
    """Revoke a lease and delete its keys.

    With --owner, the application loses its locks, queue claims and keys with a TTL, and its delayed jobs become due.
    Stop it first, or it may grant new leases. Exits with status 1 if it has none.
    """
    if (lease is None) == (owner is None):
        raise click.UsageError("specify either an ID or --owner")
    if owner is not None:
        _revoke_all(session, owner)
        return
    assert lease is not None
    with session.connect() as client:
        revision = client.revoke_lease(lease)
    session.print({"id": lease, "revision": revision}, f"ended, and its keys were deleted by revision {revision}")


def _revoke_all(session: CliSession, owner: str) -> None:
    total, count = 0, REVOKED_AT_ONCE
    with session.connect() as client:
        while count == REVOKED_AT_ONCE:  # in parts, each with its own timeout
            count = client.revoke_leases(owner, limit=REVOKED_AT_ONCE)
            total += count
    if not total:
        raise Failure(f"{owner} owns no leases: `zraft-cli usage` lists the owners", ExitStatus.FAILED)
    session.print({"owner": owner, "revoked": total}, f"revoked {total:,} {'lease' if total == 1 else 'leases'}")


@lease_group.command("show")
@_lease_argument
@click.pass_obj
def show_command(session: CliSession, lease: int) -> None:
    """Print a lease's remaining time and its keys."""
    with session.connect() as client:
        state = client.show_lease(lease)
    text = f"ends in {state.left:.1f} s unless it is renewed (for {state.ttl:g} s)"
    session.print(_with_owner(state), f"{text}; owned by {state.owner}" if state.owner else text)
    if not session.as_json:
        for key in state.keys or ():
            output.print_bytes(key)


@lease_group.command("list")
@click.option("--owner", metavar="NAME", help="List only the leases of this application.")
@click.pass_obj
def list_command(session: CliSession, owner: str | None) -> None:
    """List all leases with their TTL, remaining time and owner. Only restricted credentials own leases."""
    with session.connect() as client:
        states = client.leases(owner=owner)
    rows = [(str(state.id), f"{state.ttl:g}", f"{state.left:.1f}", output.shown(state.owner)) for state in states]
    session.print_table([_with_owner(state) for state in states], ("ID", "TTL", "LEFT", "OWNER"), rows)


def _with_owner(state: LeaseState) -> dict[str, object]:
    return {**_as_json(state), "owner": state.owner or None}


def _as_json(state: LeaseState) -> dict[str, object]:
    fields: dict[str, object] = {"id": state.id, "ttl": state.ttl, "left": state.left, "revision": state.revision}
    if state.keys is not None:
        fields["keys"] = [output.json_bytes(key) for key in state.keys]
    return fields
