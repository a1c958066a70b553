"""How many files and connections a node may have open at the same time, and who gets how many of them."""

from __future__ import annotations

import resource
from contextlib import suppress
from typing import NamedTuple

OWN_FILES = 144
"""For the node itself: its log, its snapshots, its actors' mailboxes, and its connections to some peers."""
LEAST_PEERS = 18
"""Two for each other member of a cluster of nine, and two for one that joins."""


class MostConnections(NamedTuple):
    """How many connections each kind of port may have. Somewhat more are accepted to be told that they are too many."""

    clients: int
    peers: int
    tcp: int
    """Of the port for JSON lines, and as many of that for HTTP."""


def raise_limit() -> int:
    """Raise the limit of open files of this process as far as it may do so by itself. Returns the limit."""
    soft, hard = resource.getrlimit(resource.RLIMIT_NOFILE)
    with suppress(ValueError, OSError):  # macOS takes less than it says
        resource.setrlimit(resource.RLIMIT_NOFILE, (hard, hard))
        soft = hard
    return (1 << 20) if soft == resource.RLIM_INFINITY else soft


def share_out(limit: int) -> MostConnections:
    """Divide the limit of open files, so that no port can take what the node itself or another port needs."""
    free = limit - OWN_FILES
    peers = max(LEAST_PEERS, free // 16)
    tcp = min(256, max(1, free // 24))
    clients = min(free * 3 // 4, (free - peers - 2 * tcp) * 6 // 7)  # the rest is for those that are refused
    return MostConnections(max(1, clients), peers, tcp)
