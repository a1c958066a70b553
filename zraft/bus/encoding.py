"""Encoding of messages between actors. Inproc frames come from the same process, so they are not validated."""

from __future__ import annotations

from typing import Any

from zraft.messages import BUS_MESSAGES
from zraft.protocol.wire.values import Packer, new_tuple, unpackb

_BUS_TAGS = {cls: tag for tag, cls in enumerate(BUS_MESSAGES)}


def pack_bus(sender: str, incarnation: int, to_incarnation: int, message: Any) -> bytes:
    return Packer().pack((sender, incarnation, to_incarnation, _BUS_TAGS[type(message)], message))


def unpack_bus(frame: bytes) -> tuple[str, int, int, Any]:
    """Return (sender, its incarnation, the receiver's incarnation as the sender knew it, message)."""
    sender, incarnation, to_incarnation, tag, fields = unpackb(frame, use_list=False)
    return sender, incarnation, to_incarnation, new_tuple(BUS_MESSAGES[tag], fields)
