"""zraft-cli auth: manages the credentials of nodes and clients."""

from __future__ import annotations

from pathlib import Path
from typing import TYPE_CHECKING

import click

from zraft.cli.shared.program import hidden_alias
from zraft.cli.shared.session import CliSession, SessionGroup

if TYPE_CHECKING:
    from zraft.auth.files import AccessList

ROLES = ("read", "write", "admin")
DIRECTORY = click.argument("directory", metavar="DIR", type=click.Path(path_type=Path))


@click.group("auth", cls=SessionGroup, short_help="Manage credentials and the access list.")
def auth_group() -> None:
    """Manage the credentials and the access list of a cluster.

    These commands edit files in a local directory DIR. Each node needs the files `cluster.key` and `clients`, and
    `auth_dir: DIR` in its configuration. Each client needs its own NAME.key.
    """


@auth_group.command("init")
@DIRECTORY
@click.pass_obj
def init_command(session: CliSession, directory: Path) -> None:
    """Create the credentials of a new cluster in DIR. They include one client, `admin`, with the admin role."""
    from zraft.auth.directory import ADMIN, create, credentials_path

    create(directory)
    rows = (
        (str(directory / "cluster.key"), "the nodes' secret", "(copy to every node)"),
        (str(directory / "clients"), "the access list", "(copy to every node)"),
        (str(credentials_path(directory, ADMIN)), "your credentials", "(use with --credentials or ZRAFT_CREDENTIALS)"),
    )
    lines = [f"{path:{len(rows[0][0])}}  {what:17}  {usage}".rstrip() for path, what, usage in rows]
    session.print([path for path, *_ in rows], "\n".join(lines))


@auth_group.command("add")
@DIRECTORY
@click.argument("name")
@click.option(
    "--role",
    type=click.Choice(ROLES),
    required=True,
    help="Access level; write includes read, and admin includes write.",
)
@click.pass_obj
def add_command(session: CliSession, directory: Path, name: str, role: str) -> None:
    """Create credentials for the client NAME. Prints the path of the new file.

    Then copy the access list (`clients`) to every node. Nodes reload it within two seconds.
    """
    from zraft.auth.directory import add
    from zraft.auth.roles import ROLES

    path = add(directory, name, ROLES[role])
    session.print([str(path)], path)


@auth_group.command("list")
@DIRECTORY
@click.pass_obj
def list_command(session: CliSession, directory: Path) -> None:
    """Print the access list. Its fingerprint goes to stderr, for comparison with each node's status."""
    from zraft.auth.directory import read_clients

    clients: AccessList = read_clients(directory)
    rows = [(client.name, client.role.word, key) for key, client in clients.by_key.items()]
    data = [dict(zip(("name", "role", "key"), row, strict=True)) for row in rows]
    session.print_table(data, ("NAME", "ROLE", "PUBLIC KEY"), rows)
    click.echo(f"fingerprint {clients.fingerprint()}", err=True)


@auth_group.command("remove")
@DIRECTORY
@click.argument("name")
def remove_command(directory: Path, name: str) -> None:
    """Revoke the credentials of the client NAME. Also deletes its credentials file.

    Then copy the access list (`clients`) to every node. Nodes reject the client within two seconds, even on open
    connections.
    """
    from zraft.auth.directory import remove

    remove(directory, name)


@auth_group.command("rotate")
@DIRECTORY
@click.pass_obj
def rotate_command(session: CliSession, directory: Path) -> None:
    """Replace all credentials. Clients keep their names and roles.

    Do this if `cluster.key` is compromised. Then copy `cluster.key` and `clients` to every node, restart the nodes, and
    give each client its new file.
    """
    from zraft.auth.directory import credentials_path, renew

    paths = [str(credentials_path(directory, name)) for name in renew(directory)]
    session.print(paths, "\n".join(paths))


auth_group.add_command(hidden_alias(init_command, "new"))
auth_group.add_command(hidden_alias(rotate_command, "renew"))
keys_alias = hidden_alias(auth_group, "keys")
