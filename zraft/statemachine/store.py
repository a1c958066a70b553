"""All keys with their values and revisions, and the latest changes.

Every change is made in two steps: a `WriteSet` works out what becomes of the keys without touching anything, and
`commit` applies it. Whatever can go wrong goes wrong in the first step (state-and-index-move-together).
"""

from __future__ import annotations

from bisect import bisect_right
from collections.abc import Sequence
from itertools import accumulate, compress, islice
from operator import add
from typing import Any, cast

from sortedcontainers import SortedList

from zraft.errors import impossible
from zraft.levels import LEVEL_2, LEVEL_3
from zraft.statemachine.codec import MAX_CHUNK_ROWS, Entry
from zraft.statemachine.contents import Contents
from zraft.statemachine.history import ChangeBatch, History, Run, runs_of
from zraft.statemachine.query_schema import Details
from zraft.statemachine.record import entry_of, fields_of, mod_revision_of
from zraft.statemachine.view import View
from zraft.statemachine.write_set import WriteSet, look_up

_SUM_MASK = (1 << 64) - 1


class Store(Contents):
    """The contents, their history, and all changes of the two."""

    def __init__(self, history_bytes: int | None = None) -> None:
        """`history_bytes`: how much memory the history may take; None: `history.HISTORY_BYTES`."""
        super().__init__()
        self.history = History(most_bytes=history_bytes)
        self._digest_sum = 0
        self._frozen: FrozenKeys | None = None

    def __len__(self) -> int:
        return len(self.records)

    @property
    def digest_sum(self) -> int:
        """The sum modulo 2^64 of the digests of all keys, values and revisions, which does not depend on their
        order."""
        return self._digest_sum & _SUM_MASK

    def commit(self, writes: WriteSet, command_bytes: int = 0) -> None:
        """Change the contents. The write set must have been begun at the present revision. `command_bytes`: the size of
        the entry's command."""
        if not (writes.steps or writes.leases or writes.oldest > self.oldest):
            return
        records = self.records
        changed: dict[bytes, Any] = writes.records  # None only for keys that are deleted
        # First what allocates memory: the order of keys, and the records that are kept for a frozen state. It does no
        # harm to keep them if the rest fails.
        runs = runs_of(writes.steps, command_bytes, self.level >= LEVEL_2)
        if self._frozen is not None:
            self._frozen.keep(writes)
        gone: Sequence[bytes] = ()
        if writes.created_keys or writes.has_deleted:
            changed = {key: record for key, record in changed.items() if record is not None}
            gone = [key for key, record in writes.records.items() if record is None and key in records]
            self._reorder([key for key in writes.created_keys if key in changed], gone)
        if writes.has_leased:
            self._move_between_leases(writes.records)
        for key in gone:
            del records[key]
        records.update(changed)
        self._digest_sum += writes.digest_change
        self.revision = writes.revision
        for run in runs:
            self.history.add(run)
        if writes.leases:
            self.leases.update(writes.leases)
            self.last_id = writes.last_id
        if writes.has_leased:
            for step in writes.steps:  # a key can pass through several leases in one entry
                self.leases.revoke_emptied(step.replaced)
        if writes.oldest > self.oldest:
            self.forget(writes.oldest)

    def _move_between_leases(self, planned: dict[bytes, bytes | None]) -> None:
        for key, record in planned.items():
            old = self.records.get(key)
            if old is not None:
                self.leases.detach(key, old)
            if record is not None:
                self.leases.attach(key, record)

    def raise_level(self, level: int) -> None:
        """Make the commands of a feature level valid. This takes a revision, without a change of a key, except in a
        store that starts at level 3 or above: its first write has revision 1."""
        self.level = level
        if level >= LEVEL_3 and not self.revision:
            return
        self.revision += 1
        self.history.add(Run(self.revision, self.revision, (), (), (), 1, 0))

    def begin_anew(self, revision: int) -> None:
        """Keep the keys, and continue at a later revision; all changes before it are forgotten.

        A watcher that has read the keys at this revision may watch from it on, itself included. Nothing was changed at
        it, which only the state format of feature level 2 can say."""
        most_bytes = self.history.most_bytes
        if self.level >= LEVEL_2 and revision > self.revision:
            self.history = History(revision - 1, most_bytes)
            self.history.add(Run(revision, revision, (), (), (), 1, 0))
        else:
            self.history = History(revision, most_bytes)
        self.revision = revision

    def forget(self, oldest: int) -> None:
        """Make `oldest` the oldest revision that may be read, and forget the changes before it."""
        self.oldest = oldest
        self.history.forget(oldest - 1)

    def _reorder(self, come: Sequence[bytes], gone: Sequence[bytes]) -> None:
        """Add and remove keys in the order of keys: all of them, or none if it raises."""
        keys = self.order
        try:
            keys.update(come)
            for key in gone:
                keys.remove(key)
        except BaseException:
            keys.clear()
            keys.update(self.records)  # which are as they were
            raise

    def get(self, key: bytes) -> Entry | None:
        record = self.records.get(key)
        return entry_of(key, record) if record is not None else None

    def changes_since(
        self, since: int, start: bytes, end: bytes | None, details: Details | None = None
    ) -> ChangeBatch | None:
        """Return what was changed after revision `since` in the keys from `start` to before `end` (None: to the last
        key), as much as `History.since` returns at once; None: not all of that is remembered."""
        if since < self.history.begin:
            return None
        record = self.records.get(start) if end == start + b"\0" else None
        if record is not None and mod_revision_of(record)[0] <= since:
            return ChangeBatch([], max(since, self.revision))
        return self.history.since(since, start, end, self.revision, details, self.oldest_readable)

    @property
    def oldest_readable(self) -> int:
        """The oldest revision that this node can read."""
        return max(self.oldest, self.history.begin, self.history.readable)

    def view(self, revision: int, start: bytes, end: bytes | None) -> View:
        """Return the keys from `start` to before `end` as they were at a revision, which must be readable."""
        replaced = self.history.replaced_since(revision, start, end) if revision < self.revision else {}
        return View(self, replaced)

    def freeze(self) -> FrozenKeys:
        """Return the present entries, to be read in pieces while commits go on. Copies nothing. There can be one at a
        time."""
        self._frozen = FrozenKeys(self, self.records, self.order)
        return self._frozen

    def unfreeze(self) -> None:
        """Stop keeping old entries for `freeze`."""
        self._frozen = None

    def load(self, keys: Sequence[bytes], records: Sequence[bytes]) -> None:
        """Add records of another store, in ascending order, all behind the present ones. The revision stays."""
        self.records.update(zip(keys, records, strict=True))
        self.order.update(keys)
        self._digest_sum += sum([fields_of(record)[0] for record in records])

    def discard(self, most: int) -> int:
        """Free up to `most` entries, then leases and history, of a store that is not needed any more. Returns how many
        were freed."""
        records, keys = self.records, self.order
        count = min(most, len(records))
        for _ in range(count):
            records.popitem()
            keys.pop()
        count += self.leases.discard(most - count)
        return count + self.history.discard(most - count)


class FrozenKeys:
    """The entries of a `Store` as of one moment, returned in the order of keys while the store changes.

    Nothing is copied in advance. The store reports what it is about to replace (`keep`), and the old record is kept
    until it has been returned."""

    def __init__(self, store: Store, records: dict[bytes, bytes], keys: SortedList[bytes]) -> None:
        self._store = store
        self._records = records
        self._keys = keys
        self._revision = store.revision
        self._left = len(records)
        # All keys below it have been returned.
        self._bound = b""
        # The former records of keys that were changed since the freeze; None: the key was absent.
        self._kept: dict[bytes, bytes | None] = {}
        self._changed: list[bytes] = []  # those of them that `take` came across
        # Keys that were deleted since the freeze, and so may be missing in the store's order of keys.
        self._deleted: SortedList[bytes] = SortedList()
        self._last_count = MAX_CHUNK_ROWS  # of entries in a piece

    def keep(self, writes: WriteSet) -> None:
        """Keep the records that this write set is about to replace."""
        bound, kept = self._bound, self._kept
        for _, _, keys, records, _ in writes.steps:
            for key, record in zip(keys, records, strict=True):
                if key >= bound:
                    kept.setdefault(key, record)
        if writes.has_deleted:
            gone = {key for key, record in writes.records.items() if record is None and kept.get(key) is not None}
            self._deleted.update(gone.difference(self._deleted))

    def take(self, max_bytes: int) -> tuple[list[bytes], list[bytes]] | None:
        """Return the next keys and their records: at most `MAX_CHUNK_ROWS` and `max_bytes` of them, but at least one.
        None: there are no more.

        Where a piece ends depends on the frozen entries alone, never on later changes of the store. The work is bounded
        by the size of the piece, and by how many keys were created in its range since the freeze."""
        if not self._left:
            return None
        keys: list[bytes] = []
        records: list[bytes] = []
        self._changed.clear()
        wanted = min(MAX_CHUNK_ROWS, self._left)
        count, look = 0, self._last_count
        while count == len(keys) < wanted:
            look = min(2 * look, MAX_CHUNK_ROWS)  # further each time: many may have been created since the freeze
            self._look_further(keys, records, look)
            count = min(wanted, _count_within(keys, records, max_bytes))
        if count < len(keys):
            self._bound = keys[count]
            del keys[count:], records[count:]
        self._last_count = count
        self._left -= count
        if not self._left:
            self._store.unfreeze()
        for key in self._changed:
            if key < self._bound:
                del self._kept[key]
        return keys, records

    def _look_further(self, keys: list[bytes], records: list[bytes], count: int) -> None:
        """Add the next `count` entries to these columns, without the keys that were absent at the freeze.

        This runs in C, column by column, for the reason that `look_up` gives. The keys are a slice, not an iterator, so
        that the processor can wait for several of them at a time."""
        index = self._keys.bisect_left(self._bound)
        found: list[bytes] = self._keys[index : index + count]
        if self._deleted:
            gone = islice(self._deleted.irange(self._bound), count)
            found = sorted({*found, *gone})[:count]
        if not found:
            raise impossible("frozen keys got lost", left=self._left - len(keys), bound=self._bound)
        self._bound = found[-1] + b"\0"
        then = list(look_up(self._records, found))
        if self._deleted:  # some may have no record now
            changed = [position for position, key in enumerate(found) if key in self._kept]
        elif self._kept:  # quicker, for the records are needed anyway
            revisions = map(mod_revision_of, cast("list[bytes]", then))
            changed = [position for position, (revision,) in enumerate(revisions) if revision > self._revision]
        else:
            changed = []
        for position in changed:
            key = found[position]
            then[position] = self._kept[key]
            self._changed.append(key)
        if not all(then):
            keys += compress(found, then)
            records += filter(None, then)
        else:
            keys += found
            records += cast("list[bytes]", then)


def _count_within(keys: list[bytes], records: list[bytes], max_bytes: int) -> int:
    """Return how many of these entries, from the first on, take at most `max_bytes`, but at least one if there is
    any."""
    if sum(map(len, keys)) + sum(map(len, records)) <= max_bytes:
        return len(keys)
    sizes = accumulate(map(add, map(len, keys), map(len, records)))
    return max(1, bisect_right(list(sizes), max_bytes))
