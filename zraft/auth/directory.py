"""A folder of keys, as `zraft-cli keys` tends it: `cluster.key`, `clients`, and the clients' own files."""

from __future__ import annotations

import fcntl
import os
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path

from zraft.auth.files import (
    CLIENTS_FILE,
    CLUSTER_FILE,
    EXPECTED_NAME,
    KEY_SUFFIX,
    NAME,
    Client,
    Clients,
    parse_clients,
    read_text,
    render_client,
    render_clients,
    without_client,
    write_client_key,
    write_cluster_key,
    write_file,
)
from zraft.auth.roles import Role
from zraft.errors import ConfigError
from zraft.net.curve import new_pair

ADMIN = "admin"


def key_path(folder: Path, name: str) -> Path:
    return folder / f"{name}{KEY_SUFFIX}"


def read_clients(folder: Path) -> Clients:
    path = folder / CLIENTS_FILE
    return parse_clients(read_text(path), path)


def create(folder: Path) -> None:
    """Make the keys of a cluster, and one of a client with the role admin. Raises ConfigError if there are keys."""
    try:
        folder.mkdir(parents=True, exist_ok=True, mode=0o700)
    except OSError as error:
        raise ConfigError(f"{folder}: cannot make this folder: {error.strerror}") from None
    with _locked(folder):
        wanted = (folder / CLUSTER_FILE, folder / CLIENTS_FILE, key_path(folder, ADMIN))
        there = [path for path in wanted if path.exists()]
        if there:
            raise ConfigError(
                f"{there[0]} exists already: name another folder, or make all keys anew with `keys renew`"
            )
        _write_all(folder, {ADMIN: Role.ADMIN})


def add(folder: Path, name: str, role: Role) -> Path:
    """Make a key for the client `name`, and return the path of its file. Raises ConfigError."""
    if not NAME.fullmatch(name):
        raise ConfigError(f"{name!r}: {EXPECTED_NAME}")
    with _locked(folder):
        clients = read_clients(folder)
        path = key_path(folder, name)
        if path.exists() or name in (client.name for client in clients.by_key.values()):
            raise ConfigError(f"{name} has a key already: take another name, or remove it first")
        pair = new_pair()
        write_client_key(path, name, pair, clients.cluster)
        text = read_text(folder / CLIENTS_FILE)
        line = render_client(pair.public, Client(name, role))
        _write_clients(folder, text + "\n" * (not text.endswith("\n")) + line)
        return path


def remove(folder: Path, name: str) -> None:
    """Take the key of the client `name` out of `clients`, and delete its file. Raises ConfigError."""
    with _locked(folder):
        path = key_path(folder, name)
        is_listed = name in (client.name for client in read_clients(folder).by_key.values())
        if not is_listed and not (NAME.fullmatch(name) and path.exists()):  # an interrupted change leaves a file alone
            raise ConfigError(f"{folder / CLIENTS_FILE}: there is no {name}")
        _write_clients(folder, without_client(read_text(folder / CLIENTS_FILE), name))
        path.unlink(missing_ok=True)


def renew(folder: Path) -> list[str]:
    """Replace the keys of the nodes and of all clients, and return the clients' names. Raises ConfigError."""
    with _locked(folder):
        roles = {client.name: client.role for client in read_clients(folder).by_key.values()}
        _write_all(folder, roles)
        return list(roles)


def _write_all(folder: Path, roles: dict[str, Role]) -> None:
    """Write new keys. `clients` comes last: a node refuses one that belongs to another `cluster.key`, and so does not
    start with half of the files."""
    cluster = new_pair()
    pairs = {name: new_pair() for name in roles}
    write_cluster_key(folder, cluster)
    for name, pair in pairs.items():
        write_client_key(key_path(folder, name), name, pair, cluster.public)
    by_key = {pair.public: Client(name, roles[name]) for name, pair in pairs.items()}
    _write_clients(folder, render_clients(Clients(cluster.public, by_key)))


def _write_clients(folder: Path, text: str) -> None:
    write_file(folder / CLIENTS_FILE, text, is_secret=False)


@contextmanager
def _locked(folder: Path) -> Iterator[None]:
    """Let other programs wait that change this folder, too. Raises ConfigError if there is no such folder."""
    try:
        handle = os.open(folder, os.O_RDONLY | os.O_DIRECTORY)
    except OSError as error:
        raise ConfigError(f"{folder}: cannot open this folder: {error.strerror}") from None
    try:
        fcntl.flock(handle, fcntl.LOCK_EX)
        yield
    finally:
        os.close(handle)
