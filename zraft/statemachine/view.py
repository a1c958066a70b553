"""Reads through an overlay of records, which holds either staged writes or the records of a past revision."""

from __future__ import annotations

from collections.abc import Iterable, Iterator
from heapq import merge
from operator import eq, gt, lt, ne
from typing import Any, NamedTuple

from zraft.statemachine.capacity import Capacity
from zraft.statemachine.contents import Contents
from zraft.statemachine.limits import LimitExceeded
from zraft.statemachine.record import FullEntry, fields_of, full_entry_of, lease_of, value_of
from zraft.statemachine.txn_schema import Comparison, Field, Operator, Read

# The size of an entry in a response, excluding key and value: its integers and the msgpack headers.
ENTRY_OVERHEAD_BYTES = 60

_KEY, _VALUE, _LEASE = int(Field.KEY), int(Field.VALUE), int(Field.LEASE)
_OPERATORS = {int(Operator.EQUAL): eq, int(Operator.UNEQUAL): ne, int(Operator.LESS): lt, int(Operator.GREATER): gt}


class Page(NamedTuple):
    """The result of a read. `total` counts all keys in the range, and `more` is true if matches were omitted."""

    entries: list[FullEntry]
    total: int
    more: bool


class View:
    """The store's contents overlaid with `records`, in which None marks a key as absent."""

    __slots__ = ("_contents", "records")

    def __init__(self, contents: Contents, records: dict[bytes, bytes | None]) -> None:
        self._contents = contents
        self.records = records

    def find(self, key: bytes) -> bytes | None:
        """Return the record of a key, or None if the key does not exist."""
        return self.records[key] if key in self.records else self._contents.records.get(key)

    def keys(self, start: bytes, end: bytes | None, descending: bool = False) -> Iterator[bytes]:
        """Iterate in order over the keys in [start, end). An `end` of None means unbounded."""
        if end is not None and end <= start:
            return iter(())
        keys: Iterator[bytes] = self._contents.order.irange(start, end, (True, False), descending)
        records, present = self.records, self._contents.records
        if not records:
            return keys
        added = [key for key in self._replaced(start, end) if records[key] is not None and key not in present]
        if added:
            keys = merge(keys, sorted(added, reverse=descending), reverse=descending)
        return (key for key in keys if records.get(key, b"") is not None)

    def count(self, start: bytes, end: bytes | None) -> int:
        """Count the keys in [start, end). An `end` of None means unbounded."""
        if end == start + b"\0":
            return int(self.find(start) is not None)
        last = len(self._contents.order) if end is None else self._contents.order.bisect_left(end)
        count = max(0, last - self._contents.order.bisect_left(start))
        for key in self._replaced(start, end):
            count += (self.records[key] is not None) - (key in self._contents.records)
        return count

    def holds(self, comparison: Comparison, capacity: Capacity) -> bool:
        """Evaluate a comparison. Raises `LimitExceeded` if it would scan too many keys."""
        start, end, field, operator, operand = comparison
        condition = field, operator, operand
        if field == Field.COUNT:
            return bool(_OPERATORS[operator](self.count(start, end), operand))
        if end == start + b"\0":
            return _satisfies(start, self.find(start), *condition)
        capacity.look_up(self.count(start, end))
        keys = list(self.keys(start, end))
        return (
            all(_satisfies(key, self.find(key), *condition) for key in keys)
            if keys
            else _satisfies(b"", None, *condition)
        )

    def read(self, read: Read, capacity: Capacity, whole: bool) -> Page:
        """Return the entries that match `read`. Raises `LimitExceeded` if that exceeds `capacity`.

        With `whole`, all matches must fit into one response. Otherwise the page may end after any entry, and the client
        continues from its last key. Pagination requires key order, so in any other order all matches must fit.
        """
        start, end, limit, order, descending, keys_only, conditions = read
        total = self.count(start, end)
        keys: Iterable[bytes] = self.keys(start, end, descending and order == _KEY)
        if order != _KEY or conditions:
            capacity.look_up(total)
            keys = [key for key in keys if all(_satisfies(key, self.find(key), *each) for each in conditions)]
        if order != _KEY:
            keys = sorted(keys, key=lambda key: field_of(key, self.find(key), order), reverse=descending)
        entries: list[FullEntry] = []
        find = self.find if self.records else self._contents.records.get
        for key in keys:
            record = find(key)
            if record is None:
                continue
            size_bytes = ENTRY_OVERHEAD_BYTES + len(key) + (0 if keys_only else len(record))
            if len(entries) == limit:
                return Page(entries, total, True)
            if whole:
                capacity.respond(size_bytes)
            elif size_bytes > capacity.response_bytes and entries:
                if order == _KEY:
                    return Page(entries, total, True)
                raise LimitExceeded(
                    "a read sorted by another field than the key must fit into one answer: it needs a limit"
                )
            else:
                capacity.response_bytes -= size_bytes  # below 0 if the first entry is larger than a page
            entry = full_entry_of(key, record)
            entries.append((key, None, *entry[2:]) if keys_only else entry)
        return Page(entries, total, False)

    def _replaced(self, start: bytes, end: bytes | None) -> list[bytes]:
        return [key for key in self.records if key >= start and (end is None or key < end)]


def field_of(key: bytes, record: bytes | None, field: int) -> Any:
    """Return a field of a key's entry. The value of an absent key is None, and its numbers are 0."""
    if field == _KEY:
        return key
    if record is None:
        return None if field == _VALUE else 0
    if field == _VALUE:
        return value_of(record)
    return lease_of(record) if field == _LEASE else fields_of(record)[field]


def _satisfies(key: bytes, record: bytes | None, field: int, operator: int, operand: bytes | int) -> bool:
    found = field_of(key, record, field)
    return found is not None and bool(_OPERATORS[operator](found, operand))
