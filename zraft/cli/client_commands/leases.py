"""zraft-cli lease: grants, renews, revokes and inspects leases."""

from __future__ import annotations

from typing import TYPE_CHECKING

import click

from zraft.cli.shared import output
from zraft.cli.shared.program import TTL
from zraft.cli.shared.session import CliSession, SessionGroup

if TYPE_CHECKING:
    from zraft.client.leases import LeaseState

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
    """Grant a lease and print its ID. The lease expires unless it is renewed within SECONDS."""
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
@_lease_argument
@click.pass_obj
def revoke_command(session: CliSession, lease: int) -> None:
    """Revoke a lease and delete its keys."""
    with session.connect() as client:
        revision = client.revoke_lease(lease)
    session.print({"id": lease, "revision": revision}, f"ended, and its keys were deleted by revision {revision}")


@lease_group.command("show")
@_lease_argument
@click.pass_obj
def show_command(session: CliSession, lease: int) -> None:
    """Print a lease's remaining time and its keys."""
    with session.connect() as client:
        state = client.show_lease(lease)
    session.print(_as_json(state), f"ends in {state.left:.1f} s unless it is renewed (for {state.ttl:g} s)")
    if not session.as_json:
        for key in state.keys or ():
            output.print_bytes(key)


@lease_group.command("list")
@click.pass_obj
def list_command(session: CliSession) -> None:
    """List all leases with their TTL and remaining time."""
    with session.connect() as client:
        states = client.leases()
    rows = [(str(state.id), f"{state.ttl:g}", f"{state.left:.1f}") for state in states]
    session.print_table([_as_json(state) for state in states], ("ID", "TTL", "LEFT"), rows)


def _as_json(state: LeaseState) -> dict[str, object]:
    fields: dict[str, object] = {"id": state.id, "ttl": state.ttl, "left": state.left, "revision": state.revision}
    if state.keys is not None:
        fields["keys"] = [output.json_bytes(key) for key in state.keys]
    return fields
