"""An index of the holders and waiters of every lock, so that lock operations need not scan a key range.

A contender for `NAME` is a key `NAME/LEASE` that is attached to that lease (see `zraft/recipes/acquisition.py`). The
index is derived from the records: it is not stored in snapshots, and no log entry depends on it.
"""

from __future__ import annotations

from bisect import bisect_left, insort
from collections.abc import Mapping, Sequence
from typing import NamedTuple

from zraft.protocol.key_layout import name_of
from zraft.protocol.limits import MAX_RESPONSE_BYTES
from zraft.protocol.txn_schema import Field
from zraft.statemachine.record import FullEntry, fields_of, full_entry_of, lease_of, value_of

MAX_LISTED = 4096

Contender = tuple[int, bytes]
"""A lock holder or waiter: (create revision, key)."""


class Position(NamedTuple):
    """The number of contenders ahead of a key and behind it, and the nearest one ahead that is not skipped."""

    ahead: int
    behind: int
    predecessor: FullEntry | None


class Contenders:
    """`by_name` holds the contenders for each lock, oldest first."""

    def __init__(self) -> None:
        self.by_name: dict[bytes, list[Contender]] = {}

    def add(self, key: bytes, record: bytes) -> None:
        name = name_of(key, lease_of(record))
        if name is not None:
            insort(self.by_name.setdefault(name, []), _contender(key, record))

    def remove(self, key: bytes, record: bytes) -> None:
        name = name_of(key, lease_of(record))
        if name is not None:
            queue = self.by_name[name]
            del queue[bisect_left(queue, _contender(key, record))]
            if not queue:
                del self.by_name[name]

    def oldest(self, records: Mapping[bytes, bytes], name: bytes, limit: int) -> tuple[list[FullEntry], int]:
        """Execute a CONTENDERS query: return the oldest entries that fit into a response, and the total count."""
        queue: Sequence[Contender] = self.by_name.get(name, ())
        entries, size_bytes = [], 0
        for _, key in queue[: min(limit, MAX_LISTED)]:
            size_bytes += len(key) + len(records[key])
            if size_bytes > MAX_RESPONSE_BYTES:
                break
            entries.append(full_entry_of(key, records[key]))
        return entries, len(queue)

    def position(self, records: Mapping[bytes, bytes], key: bytes, skip: bytes | None) -> Position | None:
        """Execute a POSITION query, skipping contenders whose value is `skip`. Returns None if `key` is not one."""
        record = records.get(key)
        if record is None or (name := name_of(key, lease_of(record))) is None:
            return None
        queue = self.by_name[name]
        ahead = bisect_left(queue, _contender(key, record))
        earlier = (queue[index][1] for index in reversed(range(ahead)))
        entries = (full_entry_of(other, records[other]) for other in earlier if value_of(records[other]) != skip)
        return Position(ahead, len(queue) - ahead - 1, next(entries, None))


def _contender(key: bytes, record: bytes) -> Contender:
    return fields_of(record)[Field.CREATE_REVISION], key
