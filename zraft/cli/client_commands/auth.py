"""zraft-cli keys: makes and removes the keys with which clients and nodes connect."""

from __future__ import annotations

from pathlib import Path
from typing import TYPE_CHECKING

import click

from zraft.cli.shared.session import Session, SessionGroup

if TYPE_CHECKING:
    from zraft.auth.files import Clients

ROLES = ("read", "write", "admin")
FOLDER = click.argument("folder", metavar="DIR", type=click.Path(path_type=Path))


@click.group("keys", cls=SessionGroup, short_help="Make and change the keys of a cluster.")
def keys_group() -> None:
    """Who may connect to a cluster: keys for its nodes and for each program that uses it.

    They stand in a folder DIR of yours. A node needs two of its files, cluster.key and clients, and `keys: DIR` in its
    configuration; each program needs its own NAME.key.
    """


@keys_group.command("new")
@FOLDER
@click.pass_obj
def new_command(session: Session, folder: Path) -> None:
    """Make the keys of a new cluster in DIR. One of them is for yourself, and has the role admin."""
    from zraft.auth.directory import ADMIN, create, key_path

    create(folder)
    rows = (
        (str(folder / "cluster.key"), "the nodes' secret", "\\ a node needs these two files"),
        (str(folder / "clients"), "who may connect", "/ and nothing else"),
        (str(key_path(folder, ADMIN)), "yours: zraft-cli --key FILE, or ZRAFT_KEY=FILE", ""),
    )
    lines = [f"{path:{len(rows[0][0])}}  {what:17}  {whose}".rstrip() for path, what, whose in rows]
    session.print([path for path, *_ in rows], "\n".join(lines))


@keys_group.command("add")
@FOLDER
@click.argument("name")
@click.option("--role", type=click.Choice(ROLES), required=True, help="What it may do; write includes read.")
@click.pass_obj
def add_command(session: Session, folder: Path, name: str, role: str) -> None:
    """Make a key for the program NAME, and print the path of its file.

    Then copy the file `clients` to each node, which follows within two seconds.
    """
    from zraft.auth.directory import add
    from zraft.auth.roles import ROLES

    path = add(folder, name, ROLES[role])
    session.print([str(path)], path)


@keys_group.command("list")
@FOLDER
@click.pass_obj
def list_command(session: Session, folder: Path) -> None:
    """Print who may connect. The fingerprint on stderr is that which each node shows in its status."""
    from zraft.auth.directory import read_clients

    clients: Clients = read_clients(folder)
    rows = [(client.name, client.role.word, key) for key, client in clients.by_key.items()]
    data = [dict(zip(("name", "role", "key"), row, strict=True)) for row in rows]
    session.print_table(data, ("NAME", "ROLE", "PUBLIC KEY"), rows)
    click.echo(f"fingerprint {clients.fingerprint()}", err=True)


@keys_group.command("remove")
@FOLDER
@click.argument("name")
def remove_command(folder: Path, name: str) -> None:
    """Remove the key of the program NAME, and its file.

    Then copy the file `clients` to each node, which refuses that key within two seconds, also on open connections.
    """
    from zraft.auth.directory import remove

    remove(folder, name)


@keys_group.command("renew")
@FOLDER
@click.pass_obj
def renew_command(session: Session, folder: Path) -> None:
    """Replace all keys. Programs keep their names and roles.

    This is needed if cluster.key got into wrong hands. Afterwards copy cluster.key and clients to each node, restart
    it, and give each program its new file.
    """
    from zraft.auth.directory import key_path, renew

    paths = [str(key_path(folder, name)) for name in renew(folder)]
    session.print(paths, "\n".join(paths))
