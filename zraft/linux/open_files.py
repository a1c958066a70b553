"""Raises the open file limit and divides it among the node's ports."""

from __future__ import annotations

import resource
from contextlib import suppress
from typing import NamedTuple

RESERVED_FILES = 144
"""Descriptors reserved for the log, snapshots, actor mailboxes and outgoing peer connections."""
MIN_PEER_CONNECTIONS = 18
"""The minimum peer connection limit: two for each other member of a nine-node cluster and for one joining node."""


class ConnectionLimits(NamedTuple):
    """The connection limit of each port. A few more connections are accepted so that they can receive an error."""

    clients: int
    peers: int
    tcp: int
    """The limit for the JSON lines port and, separately, for the HTTP port."""


def raise_limit() -> int:
    """Raise the soft limit on open files to the hard limit if possible, and return the resulting limit."""
    soft, hard = resource.getrlimit(resource.RLIMIT_NOFILE)
    with suppress(ValueError, OSError):  # macOS rejects its own hard limit
        resource.setrlimit(resource.RLIMIT_NOFILE, (hard, hard))
        soft = hard
    return (1 << 20) if soft == resource.RLIM_INFINITY else soft


def connection_limits(limit: int) -> ConnectionLimits:
    """Divide the open file limit so that no port can starve the node or another port."""
    free = limit - RESERVED_FILES
    peers = max(MIN_PEER_CONNECTIONS, free // 16)
    tcp = min(256, max(1, free // 24))
    clients = min(free * 3 // 4, (free - peers - 2 * tcp) * 6 // 7)  # leaves room for rejected connections
    return ConnectionLimits(max(1, clients), peers, tcp)
