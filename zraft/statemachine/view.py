"""The keys with some records replaced: as a write set changes them, or as they were at an earlier revision."""

from __future__ import annotations

from collections.abc import Iterable, Iterator
from heapq import merge
from operator import eq, gt, lt, ne
from typing import Any, NamedTuple

from zraft.statemachine.capacity import Capacity
from zraft.statemachine.contents import Contents
from zraft.statemachine.limits import TooMuch
from zraft.statemachine.record import FullEntry, fields_of, full_entry_of, lease_of, value_of
from zraft.statemachine.txn_schema import Comparison, Field, Operator, Read

# What an entry takes in an answer besides its key and its value: its numbers and the headers of msgpack.
ENTRY_OVERHEAD_BYTES = 60

_KEY, _VALUE, _LEASE = int(Field.KEY), int(Field.VALUE), int(Field.LEASE)
_OPERATORS = {int(Operator.EQUAL): eq, int(Operator.UNEQUAL): ne, int(Operator.LESS): lt, int(Operator.GREATER): gt}


class Page(NamedTuple):
    """The result of a read. `total`: the number of keys in its range. `more`: whether entries that fulfil it were left
    out."""

    entries: list[FullEntry]
    total: int
    more: bool


class View:
    """`records`: those that differ from the contents; None: there is no such key."""

    __slots__ = ("_contents", "records")

    def __init__(self, contents: Contents, records: dict[bytes, bytes | None]) -> None:
        self._contents = contents
        self.records = records

    def find(self, key: bytes) -> bytes | None:
        """Return the record of a key; None if it is absent."""
        return self.records[key] if key in self.records else self._contents.records.get(key)

    def keys(self, start: bytes, end: bytes | None, descending: bool = False) -> Iterator[bytes]:
        """Return the keys from `start` to before `end` (None: to the last key), in order."""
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
        """Return the number of keys from `start` to before `end` (None: to the last key)."""
        if end == start + b"\0":
            return int(self.find(start) is not None)
        last = len(self._contents.order) if end is None else self._contents.order.bisect_left(end)
        count = max(0, last - self._contents.order.bisect_left(start))
        for key in self._replaced(start, end):
            count += (self.records[key] is not None) - (key in self._contents.records)
        return count

    def holds(self, comparison: Comparison, capacity: Capacity) -> bool:
        """Whether a comparison is true. Raises `TooMuch`."""
        start, end, field, operator, operand = comparison
        condition = field, operator, operand
        if field == Field.COUNT:
            return bool(_OPERATORS[operator](self.count(start, end), operand))
        if end == start + b"\0":
            return _fulfils(start, self.find(start), *condition)
        capacity.look_up(self.count(start, end))
        keys = list(self.keys(start, end))
        return (
            all(_fulfils(key, self.find(key), *condition) for key in keys) if keys else _fulfils(b"", None, *condition)
        )

    def read(self, read: Read, capacity: Capacity, whole: bool) -> Page:
        """Return the entries that fulfil `read`. Raises `TooMuch`.

        `whole`: all of them must fit into the answer. Otherwise a page may end early, after at least one entry, so that
        the client reads on behind its last key. That needs the order of keys: in another order all must fit."""
        start, end, limit, order, descending, keys_only, conditions = read
        total = self.count(start, end)
        keys: Iterable[bytes] = self.keys(start, end, descending and order == _KEY)
        if order != _KEY or conditions:
            capacity.look_up(total)
            keys = [key for key in keys if all(_fulfils(key, self.find(key), *each) for each in conditions)]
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
                capacity.answer(size_bytes)
            elif size_bytes > capacity.answer_bytes and entries:
                if order == _KEY:
                    return Page(entries, total, True)
                raise TooMuch("a read sorted by another field than the key must fit into one answer: it needs a limit")
            else:
                capacity.answer_bytes -= size_bytes  # below 0 if the first entry is larger than a page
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


def _fulfils(key: bytes, record: bytes | None, field: int, operator: int, operand: bytes | int) -> bool:
    found = field_of(key, record, field)
    return found is not None and bool(_OPERATORS[operator](found, operand))
