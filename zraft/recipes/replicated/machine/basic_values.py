"""Encodes the arguments, results and state of replicated objects, keeping types and dictionary order."""

from __future__ import annotations

from typing import Any

import msgpack

_TUPLE_MARK = msgpack.ExtType(0, b"")
"""The first item of an array that is a tuple."""


def pack(value: object) -> bytes:
    """Encode a value. Raises `TypeError`, `ValueError` or `OverflowError` unless it has only basic types."""
    # Strict, because a subclass such as `defaultdict` would silently lose its behavior.
    packed: bytes = msgpack.packb(value, strict_types=True, default=_mark_tuple)
    return packed


def unpack(data: bytes) -> Any:
    return msgpack.unpackb(data, strict_map_key=False, list_hook=_restore_tuple)


def _mark_tuple(value: object) -> list[object]:
    if type(value) is tuple:
        return [_TUPLE_MARK, *value]
    raise TypeError("integer out of range" if type(value) is int else f"unsupported type {type(value).__name__}")


def _restore_tuple(items: list[object]) -> object:
    return tuple(items[1:]) if items and items[0] == _TUPLE_MARK else items
