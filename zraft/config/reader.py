"""Turns a node's YAML file into a `Config`.

Everything that can be wrong with a file is found here, before a socket or a data directory is touched, and is said in
one line that names the file, the line, the key and what was expected.
"""

from __future__ import annotations

import difflib
import os
from collections.abc import Hashable, Iterator, Mapping, Sequence
from pathlib import Path
from types import MappingProxyType
from typing import NoReturn

import yaml

from zraft.config.settings import (
    ACTORS,
    DEFAULT_THREADS,
    EXPECTED_ADDRESS,
    EXPECTED_NODE_ID,
    NEWER_ACTORS,
    Addresses,
    Config,
    parse_address,
    parse_node_id,
    shown,
)
from zraft.config.typed import Loader, decode_text, expand_path, hint_for, needs_quotes
from zraft.errors import ConfigError
from zraft.net.addresses import EVERYWHERE, is_loopback, split_endpoint

LEAST_HISTORY_BYTES = 4 * 1024 * 1024
"""So that a node remembers more changes than a snapshot holds, which watchers may need after a change of leaders."""

_REQUIRED = ("node", "data_dir", "cluster")
_OPTIONAL = (
    "join", "insecure", "json", "bind", "election_timeout_ms", "heartbeat_ms", "snapshot", "chaos", "profile",
    "threads", "history_bytes", "http", "log", "keys", "json_role",
)  # fmt: skip
OWN_PORTS = ("json", "http")
"""Keys with an address at which only this node listens."""

_Key = tuple[str, ...]
"""Where a value stands: ("cluster", "n1", "peer") for `peer:` below `n1:` below `cluster:`."""


def load_config(path: str | os.PathLike[str]) -> Config:
    """Read and check the file at `path`.

    Raises ConfigError, with one line that names the file and, where there is one, the line and the key.
    """
    return _Reader(Path(path)).read()


class _Reader:
    """Turns one file into a Config; each method reads one key and knows its rules."""

    def __init__(self, path: Path) -> None:
        self._path = path
        self._lines: dict[_Key, int] = {}
        self._to_quote: dict[_Key, str] = {}  # as typed; YAML does not read them as text
        self._values: Mapping[str, object] = {}

    def read(self) -> Config:
        self._values = self._mapping((), self._parse())
        self._only((), self._values, _REQUIRED + _OPTIONAL, required=_REQUIRED)
        node = self._node_id(("node",), self._values["node"])
        join = self._flag("join")
        cluster = self._cluster()
        if node not in cluster and not join:
            known = ", ".join(cluster)
            self._refuse(("node",), f"{node!r} is not in `cluster` ({known}): add it there, or set `join: true`")
        bind = self._bind(node, cluster)
        own = {key: self._address((key,), self._values[key], listen=True) for key in OWN_PORTS if key in self._values}
        self._check_listeners(bind, own, cluster)
        keys_folder = "the path of a folder that `zraft-cli keys new` made"
        keys = self._folder("keys", keys_folder)[0] if "keys" in self._values else None
        json = own.get("json")
        json_role = self._json_role(json)
        heartbeat_ms = self._number("heartbeat_ms", 50, least=1)
        snapshot = self._mapping(("snapshot",), self._values.get("snapshot", {}))
        self._only(("snapshot",), snapshot, ("entries", "bytes", "keep"), required=())
        data_dir, warning = self._folder("data_dir", "the path of a directory")
        return Config(
            node=node,
            data_dir=data_dir,
            cluster=MappingProxyType(cluster),
            join=join,
            insecure=self._flag("insecure"),
            keys=keys,
            json=json if keys is None or json_role else None,
            json_may_write=json_role != "read",
            http=own.get("http"),
            bind_client=bind.client,
            bind_peer=bind.peer,
            election_timeout_ms=self._election_timeout_ms(heartbeat_ms),
            heartbeat_ms=heartbeat_ms,
            snapshot_entries=self._integer(("snapshot", "entries"), snapshot.get("entries", 10000), least=1),
            snapshot_bytes=self._integer(("snapshot", "bytes"), snapshot.get("bytes", 64 * 1024 * 1024), least=1),
            snapshot_keep=self._integer(("snapshot", "keep"), snapshot.get("keep", 5000), least=0),
            history_bytes=self._number("history_bytes", 32 * 1024 * 1024, least=LEAST_HISTORY_BYTES),
            chaos=self._flag("chaos"),
            profile=self._number("profile", 0, least=0),
            threads=self._threads(),
            log=self._log(),
            source=Path(os.path.abspath(self._path)),
            warnings=tuple(filter(None, (warning, *self._useless(json)))),
        )

    # The file

    def _parse(self) -> object:
        try:
            text = decode_text(self._path.read_bytes())
        except OSError as error:
            raise ConfigError(f"{self._path}: cannot read this configuration file: {error.strerror}") from error
        except UnicodeDecodeError as error:
            number = error.object.count(b"\n", 0, error.start) + 1
            where = f"{error.reason} at byte {error.start}"
            raise ConfigError(f"{self._path}:{number}: expected UTF-8 text: {where}; save the file as UTF-8") from error
        try:
            loader = Loader(text)
            root = loader.get_single_node()
            if root is None:
                raise ConfigError(f"{self._path}: the file is empty; expected at least `node`, `data_dir`, `cluster`")
            self._note_lines((), root)
            values: object = loader.construct_document(root)
            return values
        except yaml.MarkedYAMLError as error:
            line = f":{error.problem_mark.line + 1}" if error.problem_mark else ""
            raise ConfigError(
                f"{self._path}{line}: not valid YAML: {error.problem or error.context}{hint_for(text)}"
            ) from error
        except (yaml.YAMLError, ValueError, RecursionError) as error:
            words = str(error).splitlines()[0] if str(error) else type(error).__name__
            raise ConfigError(f"{self._path}: not valid YAML: {words}") from error

    def _note_lines(self, key: _Key, node: yaml.Node) -> None:
        """Remember the line of every key down to the deepest that a configuration has; refuse a key given twice.

        YAML itself would silently let the last of two equal keys win.
        """
        if not isinstance(node, yaml.MappingNode) or len(key) == 3:
            return
        for name, value in node.value:
            if needs_quotes(name):
                self._refuse(key, f'expected a text as key, got {name.value}: write "{name.value}" in quotes')
            if isinstance(name, yaml.ScalarNode):
                inner = (*key, str(name.value))
                first = self._lines.get(inner)
                self._lines[inner] = name.start_mark.line + 1
                if first is not None:
                    self._refuse(inner, f"given twice (first on line {first})")
                if needs_quotes(value):
                    self._to_quote[inner] = value.value
                self._note_lines(inner, value)

    def _refuse(self, key: _Key, words: str) -> NoReturn:
        """End with one line: file, line of the nearest key that the file has, key, `words`."""
        lines = (self._lines.get(key[:length]) for length in range(len(key), 0, -1))
        line = next((f":{line}" for line in lines if line is not None), "")
        name = f" {'.'.join(key)}:" if key else ""
        raise ConfigError(f"{self._path}{line}:{name} {words}")

    # Kinds of values

    def _mapping(self, key: _Key, value: object) -> Mapping[str, object]:
        if not isinstance(value, dict):
            self._refuse(key, f"expected `key: value` pairs, got {shown(value)}")
        for name in value:
            if not isinstance(name, str):
                self._refuse(key, f"expected a text as key, got {shown(name)} (write it in quotes if you mean it)")
        return value

    def _only(self, key: _Key, values: Mapping[str, object], known: Sequence[str], required: Sequence[str]) -> None:
        for name in values:
            if name not in known:
                near = difflib.get_close_matches(name, known, n=1)
                hint = f"did you mean `{near[0]}`? " if near else ""
                self._refuse((*key, name), f"unknown key; {hint}expected one of: {', '.join(known)}")
        for name in required:
            if name not in values:
                self._refuse(key, f"the key `{name}` is missing")

    def _text(self, key: _Key, value: object, expected: str) -> str:
        if not isinstance(value, str) or not value:
            self._refuse(key, f"expected {expected}, got {shown(value)}")
        return value

    def _flag(self, name: str) -> bool:
        value = self._values.get(name, False)
        if value in ("true", "false"):
            return value == "true"
        if not isinstance(value, bool):
            self._refuse((name,), f"expected true or false, got {shown(value)}")
        return value

    def _integer(self, key: _Key, value: object, *, least: int) -> int:
        if isinstance(value, str) and value.isascii() and value.isdecimal():  # in quotes
            value = int(value)
        if isinstance(value, bool) or not isinstance(value, int) or value < least:
            self._refuse(key, f"expected a whole number of at least {least}, got {shown(value)}")
        return value

    def _number(self, name: str, default: int, *, least: int) -> int:
        return self._integer((name,), self._values.get(name, default), least=least)

    def _any_text(self, key: _Key, value: object, expected: str) -> str:
        """A text of which nothing is known, so that it may look like a number."""
        if key in self._to_quote and not isinstance(value, str):
            typed = self._to_quote[key]
            self._refuse(
                key, f'expected {expected}, got {typed}, which YAML reads as {value}: write "{typed}" in quotes'
            )
        return self._text(key, value, expected)

    def _node_id(self, key: _Key, value: object) -> str:
        try:
            return parse_node_id(self._any_text(key, value, EXPECTED_NODE_ID))
        except ValueError as error:
            self._refuse(key, str(error))

    def _address(self, key: _Key, value: object, *, listen: bool) -> str:
        try:
            return parse_address(self._text(key, value, EXPECTED_ADDRESS), listen)
        except ValueError as error:
            self._refuse(key, str(error))

    # Keys

    def _folder(self, name: str, expected: str) -> tuple[Path, str]:
        """The absolute path of a folder, and a warning or ""."""
        value = self._any_text((name,), self._values[name], expected)
        if "\0" in value:
            self._refuse((name,), f"expected {expected}, got {shown(value)}")
        try:
            return expand_path(value, self._path.parent)
        except ValueError as error:
            self._refuse((name,), str(error))

    def _cluster(self) -> dict[str, Addresses]:
        cluster: dict[str, Addresses] = {}
        users: dict[str, str] = {}
        members = self._mapping(("cluster",), self._values["cluster"])
        if not members:
            self._refuse(("cluster",), "expected at least one node, like `n1: {client: ..., peer: ...}`")
        for name, value in members.items():
            node, key = self._node_id(("cluster", name), name), ("cluster", name)
            member = self._mapping(key, value)
            self._only(key, member, Addresses._fields, required=Addresses._fields)
            addresses = Addresses(*(self._address((*key, use), member[use], listen=False) for use in Addresses._fields))
            for use, address in zip(Addresses._fields, addresses, strict=True):
                user = users.setdefault(address, f"cluster.{node}.{use}")
                if user != f"cluster.{node}.{use}":
                    self._refuse((*key, use), f"{address} is already the address of {user}")
            cluster[node] = addresses
        return cluster

    def _bind(self, node: str, cluster: Mapping[str, Addresses]) -> Addresses:
        """Where to listen: what `bind` says, and for what it leaves out, this node's own address in `cluster`."""
        given = self._mapping(("bind",), self._values.get("bind", {}))
        self._only(("bind",), given, Addresses._fields, required=() if node in cluster else Addresses._fields)
        bind = {use: self._address(("bind", use), address, listen=True) for use, address in given.items()}
        return cluster[node]._replace(**bind) if node in cluster else Addresses(**bind)

    def _check_listeners(self, bind: Addresses, own: Mapping[str, str], cluster: Mapping[str, Addresses]) -> None:
        """No two of this node's ports on one address, none beyond loopback unless the file says so in words."""
        listeners: dict[_Key, str] = {}
        for use, address in zip(Addresses._fields, bind, strict=True):
            where: _Key = ("bind", use) if ("bind", use) in self._lines else ("cluster", str(self._values["node"]), use)
            listeners[where] = address
        for name, address in own.items():
            listeners[(name,)] = address
            for node, addresses in cluster.items():
                if address in addresses:
                    use = Addresses._fields[addresses.index(address)]
                    self._refuse((name,), f"{address} is already the address of cluster.{node}.{use}")
        seen: list[tuple[str, _Key]] = []
        for key, address in listeners.items():
            for other, owner in seen:
                if _collide(address, other):
                    self._refuse(key, f"cannot listen on {address}: {'.'.join(owner)} already does, on {other}")
            seen.append((address, key))
            if "keys" not in self._values and not self._flag("insecure") and not is_loopback(address):
                self._refuse(
                    key,
                    f"{address} is reachable beyond this machine, where everybody could read and write: give the nodes "
                    "`keys` (docs/SECURITY.md), or use a 127.0.0.1 address, or set `insecure: true` if the network is "
                    "yours alone",
                )

    def _election_timeout_ms(self, heartbeat_ms: int) -> tuple[int, int]:
        key = ("election_timeout_ms",)
        value = self._values.get(key[0], [150, 300])
        if not isinstance(value, list) or len(value) != 2:
            self._refuse(key, f"expected two whole numbers like [150, 300], got {shown(value)}")
        least, most = (self._integer(key, number, least=1) for number in value)
        if least >= most:
            self._refuse(key, f"expected the first number below the second, got {shown(value)}")
        if least < 2 * heartbeat_ms:
            self._refuse(key, f"expected at least twice heartbeat_ms (2 * {heartbeat_ms}), got {shown(value)}")
        return least, most

    def _log(self) -> str:
        value = self._values.get("log", "text")
        if value not in ("text", "json"):
            self._refuse(("log",), f"expected text or json, got {shown(value)}")
        return str(value)

    def _json_role(self, json: str | None) -> str:
        """What JSON lines may do: "read", "write", or "" if the file does not say so. `json`: the address of their
        port."""
        role, key = self._values.get("json_role", ""), ("json_role",)
        if "json_role" in self._values:
            if role not in ("read", "write"):
                self._refuse(key, f"expected read or write, got {str(role)[:40]}")
            if "keys" not in self._values or json is None:
                self._refuse(key, "goes with `keys` and `json`, and one of them is missing")
            if not is_loopback(json):
                beyond = "is reachable beyond this machine, and JSON lines have no keys: use a 127.0.0.1 address"
                self._refuse(("json",), f"{json} {beyond}")
        return str(role)

    def _useless(self, json: str | None) -> Iterator[str]:
        """What has no effect on a node with keys, in words. Files from before there were keys may have it."""
        if "keys" not in self._values:
            return
        if self._flag("insecure"):
            yield "`insecure: true` changes nothing on a node with keys: remove it from the configuration"
        if json is not None and "json_role" not in self._values:
            yield (
                f"does not listen for JSON lines at {json}, which have no keys: say `json_role: read` or `json_role: "
                "write` in the configuration if every user of this machine may do that"
            )

    def _threads(self) -> tuple[tuple[str, ...], ...]:
        if "threads" not in self._values:
            return DEFAULT_THREADS
        key, value = ("threads",), self._values["threads"]
        if not isinstance(value, list) or not all(isinstance(group, list) and group for group in value):
            self._refuse(key, f"expected a list of lists of actors, like [[applier], ...], got {shown(value)}")
        seen: set[Hashable] = set()
        for actor in (actor for group in value for actor in group):
            if actor not in ACTORS:
                self._refuse(key, f"unknown actor {shown(actor)}; expected: {', '.join(ACTORS)}")
            if actor in seen:
                self._refuse(key, f"the actor {actor} is named twice")
            seen.add(actor)
        missing = [actor for actor in ACTORS if actor not in seen and actor not in NEWER_ACTORS]
        if missing:
            self._refuse(key, f"every actor needs a thread; missing: {', '.join(missing)}")
        newer = tuple(actor for actor in NEWER_ACTORS if actor not in seen)
        groups: list[tuple[str, ...]] = []
        for group in (*value, newer):
            groups.append(tuple(actor for actor in group if actor != "log_writer"))
            if "log_writer" in group:  # each fsync would block the other actors
                groups.append(("log_writer",))
        return tuple(group for group in groups if group)


def _collide(one: str, other: str) -> bool:
    """Whether two listening addresses cannot both be bound on one machine."""
    (one_host, one_port), (other_host, other_port) = split_endpoint(one), split_endpoint(other)
    return one_port == other_port and (one_host == other_host or not EVERYWHERE.isdisjoint((one_host, other_host)))
