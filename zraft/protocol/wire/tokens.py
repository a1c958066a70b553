"""The tokens that identify client requests between the actors of a node.

The low bits are a serial number. In the tokens of commands, reads and watches, the high bits are a hash of the client's
connection, so that any actor can schedule fairly without tracking connections.
"""

from __future__ import annotations

from zlib import crc32

_SERIAL_BITS = 50
_LANES = 1 << 64 - _SERIAL_BITS
SERIAL_MASK = (1 << _SERIAL_BITS) - 1


def lane_bits(connection: bytes) -> int:
    """Return the high bits of a connection's tokens."""
    return crc32(connection) % _LANES << _SERIAL_BITS


def lane_of(token: int) -> int:
    """Return a number that is the same for all requests of one connection. Two connections rarely share it."""
    return token >> _SERIAL_BITS
