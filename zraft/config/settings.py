"""The settings of a node, and what ids and addresses look like."""

from __future__ import annotations

import re
import reprlib
from collections.abc import Mapping
from dataclasses import dataclass
from pathlib import Path
from typing import NamedTuple

from zraft.net.addresses import EVERYWHERE, join_endpoint, parse_ip, split_endpoint

DEFAULT_THREADS: tuple[tuple[str, ...], ...] = (
    ("frontend",),
    ("transport",),
    ("consensus",),
    ("applier",),
    ("election_timer",),
    ("log_writer",),
    ("snapshot_writer",),
    ("json_gateway", "monitor"),
    ("authenticator",),
)
"""Which actors share a thread unless the file says otherwise."""

ACTORS: tuple[str, ...] = tuple(actor for group in DEFAULT_THREADS for actor in group)
"""The names that `threads` may use, each at most once."""

NEWER_ACTORS = ("monitor", "authenticator")
"""Actors that a `threads` list need not name, because files of earlier versions do not: they share a thread then."""

_NODE_ID = re.compile(r"[A-Za-z0-9][A-Za-z0-9_.-]{0,63}")
EXPECTED_NODE_ID = "a node id (1 to 64 letters, digits, `_`, `-`, `.`, the first a letter or digit)"
_ADDRESS = re.compile(
    r"tcp://(?P<host>\*|[A-Za-z0-9](?:[A-Za-z0-9_.-]*[A-Za-z0-9])?\.?|\[[^]]*:[^]]*\]):(?P<port>[0-9]{1,5})", re.ASCII
)
EXPECTED_ADDRESS = (
    "an address like tcp://127.0.0.1:7101 (a host name, an IPv4 address, or an IPv6 address in brackets; a port from 1 "
    "to 65535)"
)


class Addresses(NamedTuple):
    """Where others reach a node, each as ``tcp://host:port``."""

    client: str
    peer: str


@dataclass(frozen=True)
class Config:
    """One node's settings, complete and consistent: every default filled in, every path absolute."""

    node: str
    """This node's id."""
    data_dir: Path
    """Absolute; it need not exist yet."""
    cluster: Mapping[str, Addresses]
    """The members at first start, by id, in the file's order; this node too, unless `join` is set."""
    join: bool
    """Start empty and wait to be added to a running cluster."""
    insecure: bool
    """Listen beyond loopback without keys."""
    json: str | None
    """Where to serve JSON lines, ``tcp://host:port``; None: nowhere."""
    http: str | None
    """Where to serve health checks and metrics over HTTP, ``tcp://host:port``; None: nowhere."""
    bind_client: str
    """Where to listen for clients; the host may be ``*``."""
    bind_peer: str
    """Where to listen for other nodes; the host may be ``*``."""
    election_timeout_ms: tuple[int, int]
    """Bounds of the randomized election timeout: least, most."""
    heartbeat_ms: int
    """Time between a leader's heartbeats."""
    snapshot_entries: int
    """Take a snapshot after so many applied entries."""
    snapshot_bytes: int
    """Or after so many bytes of them."""
    snapshot_keep: int
    """Keep so many entries behind a snapshot for followers that lag."""
    history_bytes: int
    """Remember so many bytes of the latest changes, for watches and for reads at earlier revisions."""
    chaos: bool
    """Accept injected faults."""
    profile: int
    """Time every write with a number divisible by this on its way through the node; 0: none."""
    threads: tuple[tuple[str, ...], ...]
    """Which actors share a thread."""
    log: str
    """How to write the log: `text` or `json`."""
    source: Path
    """The file that this was read from, absolute."""
    warnings: tuple[str, ...] = ()
    """What the node logs when it starts."""
    keys: Path | None = None
    """The folder with `cluster.key` and `clients`; None: everybody who reaches the ports is served."""
    json_may_write: bool = True
    """Whether JSON lines may `set`."""


def parse_address(text: str, listens: bool = False) -> str:
    """`text` as an address, like tcp://127.0.0.1:7101, that others can reach; or, with `listens`, to listen on.
    ``tcp://`` may be left out.

    Raises ValueError in words.
    """
    match = _ADDRESS.fullmatch(text if "://" in text else f"tcp://{text}")
    if match is None or not 1 <= int(match["port"]) <= 65535:
        raise ValueError(f"expected {EXPECTED_ADDRESS}, got {shown(text)}")
    host, port = split_endpoint(text)
    ip = parse_ip("127.0.0.1" if host == "localhost" else host)
    if ip is None and (":" in host or host.replace(".", "").isdigit()):
        raise ValueError(f"expected {EXPECTED_ADDRESS}, got {shown(text)}")
    host = str(ip or host)
    if host in EVERYWHERE and not listens:
        raise ValueError(f"`{host}` is no address that others can reach; write it under `bind` in the node's file")
    return join_endpoint(host, str(int(port)))


def parse_node_id(text: str) -> str:
    """`text` if it is a node's id. Raises ValueError in words."""
    if not _NODE_ID.fullmatch(text):
        raise ValueError(f"expected {EXPECTED_NODE_ID}, got {shown(text)}")
    return text


def shown(value: object) -> str:
    """Return a value for a message."""
    return "nothing" if value is None else reprlib.repr(value)
