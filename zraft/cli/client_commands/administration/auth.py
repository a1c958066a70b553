"""zraft-cli auth: manages the credentials of nodes and clients."""

import os
import re
import shlex
from pathlib import Path

import click

from zraft.cli.client_commands.administration.old_keys import old_keys_command
from zraft.cli.client_commands.administration.separators import allow_overlap_option, separator_error
from zraft.cli.shared.files import read_text, stdin
from zraft.cli.shared.program import ExitStatus, Failure, note
from zraft.cli.shared.session import CliSession, SessionGroup
from zraft.protocol.kinds import ROLES
from zraft.system.commands import shell_path
lazy from zraft.auth.directory import (
    ADMIN,
    add,
    create,
    credentials_path,
    read_clients,
    remove,
    remove_password,
    renew,
    retire,
    rotate,
    set_password,
)
lazy from zraft.auth.files import MAX_SECRET_FILE_BYTES
lazy from zraft.auth.passwords import MIN_ADVISED_CHARACTERS
lazy from zraft.auth.prefix_text import encode_prefix, render_prefixes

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
    type=click.Choice(list(ROLES)),
    required=True,
    help="Access level; write includes read, and admin includes write.",
)
@click.option(
    "--prefix",
    "prefixes",
    metavar="PREFIX",
    multiple=True,
    help="Grant the role only for keys with this prefix. Repeatable.",
)
@click.option(
    "--read-prefix",
    "read_prefixes",
    metavar="PREFIX",
    multiple=True,
    help="Grant read access to keys with this prefix. Repeatable.",
)
@allow_overlap_option
@click.pass_obj
def add_command(
    session: CliSession,
    directory: Path,
    name: str,
    role: str,
    prefixes: tuple[str, ...],
    read_prefixes: tuple[str, ...],
    allow_overlap: bool,
) -> None:
    """Create credentials for the client NAME. Prints the path of the new file.

    Then copy the access list (`clients`) to every node. Nodes reload it within two seconds.

    With --prefix or --read-prefix, all other keys are denied. End each prefix with a separator, such as /.
    """
    if role == "write" and read_prefixes and not prefixes:
        raise click.UsageError("these credentials could not write any key: add --prefix, or use --role read")
    for prefix in prefixes + read_prefixes:
        if not allow_overlap and (error := separator_error(prefix)):
            raise error
    path = add(directory, name, ROLES[role], map(os.fsencode, prefixes), map(os.fsencode, read_prefixes))
    session.print([str(path)], path)


@auth_group.command("list")
@DIRECTORY
@click.pass_obj
def list_command(session: CliSession, directory: Path) -> None:
    """Print the access list.

    Its fingerprint goes to stderr, for comparison with each node's status. So do the clients that have old keys.
    """
    clients = read_clients(directory)
    has_prefixes = any(client.is_restricted for client in clients.by_key.values())
    columns = ["NAME", "ROLE", "PUBLIC KEY"] + ["PREFIXES"] * has_prefixes
    data, rows = [], []
    for key, client in clients.by_key.items():
        fields: dict[str, object] = {"name": client.name, "role": client.role.word, "key": key}
        if client.is_restricted:
            fields["prefixes"] = [encode_prefix(prefix) for prefix in client.prefixes]
            fields["read_prefixes"] = [encode_prefix(prefix) for prefix in client.read_prefixes]
        if old_keys := clients.old_keys_of(key):
            fields["old_keys"] = old_keys
        data.append(fields)
        prefixes = " ".join(render_prefixes(client.prefixes, client.read_prefixes)) or "(all keys)"
        rows.append((client.name, client.role.word, key, prefixes)[: len(columns)])
    session.print_table(data, columns, rows)
    click.echo(f"fingerprint {clients.fingerprint()}", err=True)
    if rotated := dict.fromkeys(clients.by_key[key].name for key in clients.old_keys.values()):
        note(f"old keys are valid until `zraft-cli auth retire {shell_path(directory)} NAME`: {', '.join(rotated)}")


@auth_group.command("remove", short_help="Revoke the credentials of a client.")
@DIRECTORY
@click.argument("name")
@click.pass_obj
def remove_command(session: CliSession, directory: Path, name: str) -> None:
    """Revoke the credentials of the client NAME, and print what was deleted.

    That is its lines in the access list, including any old keys, its credentials file and its password.

    Then copy the access list (`clients`) to every node. Nodes reject the client within two seconds, even on open
    connections.
    """
    lines, files = remove(directory, name)
    text = [f"removed from {directory / 'clients'}: {line}" for line in lines] + [f"deleted {path}" for path in files]
    session.print({"lines": lines, "files": [str(path) for path in files]}, "\n".join(text))


@auth_group.command("rotate", short_help="Replace one key, or all credentials.")
@DIRECTORY
@click.argument("name", required=False)
@click.pass_obj
def rotate_command(session: CliSession, directory: Path, name: str | None) -> None:
    """Give the client NAME a new key, or replace all credentials. Prints the paths of the new files.

    Clients keep their names, roles, prefixes, passwords and leases.

    With NAME, the old key stays valid until `auth retire`. Copy `clients` to every node, and give the client its new
    file. A running client switches without an interruption.

    Without NAME, `cluster.key` is replaced too, and no old key stays valid. Do this if `cluster.key` is compromised.
    Then copy `cluster.key` and `clients` to every node, restart the nodes, and give each client its new file.
    The replaced files are kept in `DIR/.replaced-N`, with a new number N for each set of keys.
    """
    if name is None:  # an empty name, as from an unset shell variable, must not replace everything
        names, kept = renew(directory)
        paths = [str(credentials_path(directory, each)) for each in names]
        note(f"all keys were replaced; to go back, run `cp -f {shell_path(kept)}/* {shell_path(directory)}`")
    else:
        paths = [str(rotate(directory, name))]
        retire = f"`zraft-cli auth retire {shell_path(directory)} {shlex.quote(name)}`"
        note(f"the old key of {name} stays valid until {retire}")
    session.print(paths, "\n".join(paths))


@auth_group.command("retire")
@DIRECTORY
@click.argument("name")
@click.pass_obj
def retire_command(session: CliSession, directory: Path, name: str) -> None:
    """Revoke the old keys of the client NAME after a rotation. Prints their public keys.

    Check with `auth old-keys` that they are no longer in use. Afterwards, copy `clients` to every node.
    """
    keys = retire(directory, name)
    if not keys:
        click.echo(f"{name} has no old key", err=True)
    session.print(keys, "\n".join(keys) or None)


@auth_group.command("set-password", context_settings={"allow_extra_args": True, "ignore_unknown_options": True})
@DIRECTORY
@click.argument("name")
@click.option("--if-changed", is_flag=True, help="If NAME already has this password, keep its file and its tokens.")
@click.pass_context
def set_password_command(context: click.Context, directory: Path, name: str, if_changed: bool) -> None:
    """Set the password with which etcd clients log in as NAME. Prints the path of the file with its hash.

    Prompts for the password, or reads one line from stdin if that is not a terminal. Then copy NAME.key and
    NAME.password to the --credentials-dir of every zraft-etcd. This revokes the tokens of NAME, even if the password
    is the same.
    """
    if context.args:  # click's own error would print the password
        raise Failure("expected only DIR and NAME: enter the password at the prompt or on stdin", ExitStatus.USAGE)
    password = _read_password()
    path = set_password(directory, name, password, if_changed)
    if len(password) < MIN_ADVISED_CHARACTERS:
        click.echo(f"warning: a password of under {MIN_ADVISED_CHARACTERS} characters is easy to guess", err=True)
    context.obj.print([str(path)], path)


def _read_password() -> str:
    if stdin().isatty():
        return str(click.prompt("Password", hide_input=True, confirmation_prompt=True, err=True))
    _, text = read_text(Path("-"), MAX_SECRET_FILE_BYTES)
    password = re.sub(r"[\r\n]\s*\Z", "", text)
    if password.strip() not in (password, ""):  # Windows' `echo secret | ...` adds a space
        click.echo("warning: the password begins or ends with whitespace, which is part of it", err=True)
    return password


@auth_group.command("remove-password")
@DIRECTORY
@click.argument("name")
def remove_password_command(directory: Path, name: str) -> None:
    """Remove the password of NAME. Its credentials stay valid.

    Then delete NAME.password on every zraft-etcd, which ends the tokens of NAME.
    """
    remove_password(directory, name)


auth_group.add_command(old_keys_command)
