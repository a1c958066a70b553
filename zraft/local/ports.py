"""Reserves TCP ports, so that nodes keep them across restarts."""

from __future__ import annotations

import random
import socket
import sys

HOST = "127.0.0.1"
FIRST_PORT = 10_000
LAST_PORT = 32_000
"""Below the ephemeral port range. Otherwise an outgoing connection could take a node's port while the node is down; a
client that tries to reach that node could even connect to itself.
"""


class PortReservation:
    """Finds free ports and reserves each with a bound socket that never listens.

    On Linux a node can still listen on a reserved port, because both sockets set SO_REUSEADDR, but programs that search
    for a free port skip it. On other systems the port is unprotected while its node is down.
    """

    def __init__(self) -> None:
        self._held: list[socket.socket] = []

    def take(self) -> int:
        """Return a port that no other program uses."""
        while True:
            port = random.randrange(FIRST_PORT, LAST_PORT)
            holder = socket.socket()
            try:
                holder.bind((HOST, port))  # this fails if another program uses or holds the port
            except OSError:
                holder.close()
                continue
            if sys.platform == "linux":
                holder.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, 1)
                self._held.append(holder)
            else:
                holder.close()
            return port

    def close(self) -> None:
        """Release all ports."""
        for holder in self._held:
            holder.close()
        self._held.clear()
