"""How a port with keys names the connection and the sender of a frame to the frontend.

The name is the identity that ZeroMQ has given to the connection, then the sender's public key, then its address. The
frontend hands it back with each reply, so that nobody has to remember who is behind which connection.
"""

from __future__ import annotations

CLIENTS_DOMAIN = "clients"
PEERS_DOMAIN = "peers"
"""What ZeroMQ calls a domain: the port at which a key is presented."""

IDENTITY_BYTES = 5
_KEY_END = IDENTITY_BYTES + 40


def connection_of(identity: bytes, user: str) -> bytes:
    """Return the name of a connection, or b"" if the client has chosen its identity itself.

    Another client could choose the same one later, and would get the answers to the first. `user`: see `user_id`.
    """
    if len(identity) != IDENTITY_BYTES or identity[0]:
        return b""
    return identity + user.encode()


def user_id(key: str, address: str) -> bytes:
    """Return what the authenticator tells ZeroMQ of a client that may connect. ZeroMQ puts it on each of its frames."""
    return f"{key}{address}".encode()


def identity_of(connection: bytes) -> bytes:
    return connection[:IDENTITY_BYTES]


def key_of(connection: bytes) -> bytes:
    return connection[IDENTITY_BYTES:_KEY_END]


def address_of(connection: bytes) -> str:
    return connection[_KEY_END:].decode()
