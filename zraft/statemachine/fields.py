"""Extracts and compares the fields of records. The functions for many records keep their loops in C."""

from __future__ import annotations

from collections.abc import Iterable, Iterator
from itertools import repeat
from operator import eq, gt, itemgetter, lt, ne
from struct import Struct
from typing import Any

from zraft.statemachine.record import LEASED_FIELDS_BYTES, fields_of, lease_of, mod_revision_of, value_of
from zraft.statemachine.txn_schema import Field, Operator
from zraft.statemachine.work import BYTES_PER_UNIT

OPERATORS = {int(Operator.EQUAL): eq, int(Operator.UNEQUAL): ne, int(Operator.LESS): lt, int(Operator.GREATER): gt}

_KEY, _VALUE, _LEASE = int(Field.KEY), int(Field.VALUE), int(Field.LEASE)
_UNPACK = {
    int(Field.CREATE_REVISION): Struct("<12xQ").unpack_from,
    int(Field.MOD_REVISION): mod_revision_of,
    int(Field.VERSION): Struct("<28xQ").unpack_from,
}
_first = itemgetter(0)


def field_of(key: bytes, record: bytes | None, field: int) -> Any:
    """Return a field of a key's entry. The value of an absent key is None, and its numbers are 0."""
    if field == _KEY:
        return key
    if record is None:
        return None if field == _VALUE else 0
    if field == _VALUE:
        return value_of(record)
    return lease_of(record) if field == _LEASE else fields_of(record)[field]


def satisfies(record: bytes | None, field: int, operator: int, operand: bytes | int) -> bool:
    """Evaluate a condition for one record, which is None for an absent key."""
    found = field_of(b"", record, field)
    return found is not None and bool(OPERATORS[operator](found, operand))


def numbers_of(records: Iterable[bytes], field: int) -> Iterator[int]:
    """Return a numeric field of each record."""
    return map(lease_of, records) if field == _LEASE else map(_first, map(_UNPACK[field], records))


def matches(records: Iterable[bytes], field: int, operator: int, operand: bytes | int) -> Iterator[bool]:
    """Evaluate a condition for each record."""
    found: Iterator[Any]
    if isinstance(operand, bytes):
        # One byte more than the operand decides every comparison, so the rest of a large value is not copied.
        found = map(value_of, map(itemgetter(slice(LEASED_FIELDS_BYTES + len(operand) + 1)), records))
    else:
        found = numbers_of(records, field)
    return map(OPERATORS[operator], found, repeat(operand))


def match_units(operand: bytes | int) -> int:
    """Return the cost of `matches` per record."""
    return 2 + len(operand) // BYTES_PER_UNIT if isinstance(operand, bytes) else 1
