"""Encodes the arguments, results and state of replicated objects, keeping types and dictionary order."""

from __future__ import annotations

from typing import Any

import msgpack

from zraft.recipes.replicated.errors import not_replicable

_TUPLE = 0
_TUPLE_MARK = msgpack.ExtType(_TUPLE, b"")
"""The first item of an array that is a tuple."""

SUPPORTED = "None, bool, 64-bit int, float, str, bytes, list, tuple or dict"


def pack(value: object, where: str = "value") -> bytes:
    """Encode a value. Raises a `TypeError` that starts with `where` if it contains an unsupported type."""
    try:
        # Strict, because a subclass such as `defaultdict` would silently lose its behavior.
        packed: bytes = msgpack.packb(value, strict_types=True, default=_mark_tuple)
    except (TypeError, ValueError, OverflowError) as error:
        raise not_replicable(f"{where} cannot be replicated ({error}): use {SUPPORTED}") from None
    return packed


def unpack(data: bytes) -> Any:
    return msgpack.unpackb(data, strict_map_key=False, list_hook=_restore_tuple)


def _mark_tuple(value: object) -> list[object]:
    if type(value) is tuple:
        return [_TUPLE_MARK, *value]
    raise TypeError("integer out of range" if type(value) is int else f"unsupported type {type(value).__name__}")


def _restore_tuple(items: list[object]) -> object:
    return tuple(items[1:]) if items and items[0] == _TUPLE_MARK else items
