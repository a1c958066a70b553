"""The latest changes of the keys, in order, for clients that watch.

The newest are part of a snapshot, so that a node that has just loaded one can answer a client which another node has
served before. How many these are follows from the log alone. Beyond them a node remembers what it has applied itself.

From feature level 2 on the replaced records are kept, too, so that the keys can be read as they were.
"""

from __future__ import annotations

from bisect import bisect_right
from collections import deque
from collections.abc import Iterator, Sequence
from itertools import chain, groupby, islice
from operator import itemgetter
from typing import Any, NamedTuple

from zraft.statemachine.codec import MAX_CHUNK_BYTES, MAX_CHUNK_ROWS
from zraft.statemachine.query_schema import Details
from zraft.statemachine.record import FullEntry, create_revision_and_version_of, full_entry_of, lease_of, value_of
from zraft.statemachine.write_set import Step

HISTORY_BYTES = 32 * 1024 * 1024
"""How much memory the history may take, unless the node's config says otherwise."""

SAVED_WEIGHT = 2 * 1024 * 1024
"""How many bytes of changes a snapshot holds at least."""

SAVED_REPLACED_BYTES = 2 * 1024 * 1024
"""How many bytes of replaced records a snapshot holds at most."""

MAX_WEIGHT = 128 * 1024
"""What one entry counts at most for that: a few large values must not push all other changes out of a snapshot."""

# How many changes are looked at for one answer, and how many bytes of them are returned.
MAX_LOOKED_AT = 4096
MAX_TOLD_BYTES = 256 * 1024

_MOST_TAKEN_BYTES = MAX_CHUNK_BYTES * 7 // 8
"""Of keys and records in one piece of a snapshot. The rest is for what msgpack adds."""

SLACK_BYTES = 64 * 1024
"""The history may exceed its limit by this, so that it need not forget something with every entry."""

# What an entry and each of its changes count in addition to the command, for the objects in memory.
_ENTRY_BYTES = 256
_CHANGE_BYTES = 128

Change = tuple[bytes, bytes | None, int, int, int]
"""As results carry it: (key, value or None if it was deleted, revision, create_revision, version); the last two are 0
if it was deleted."""

FullChange = tuple[bytes, bytes | None, int, int, int, int, FullEntry | None]
"""The same with the lease, 0 if there is none, and what the key was before, if that was asked for and is known."""


class Run(NamedTuple):
    """Changes by one log entry. Each has a revision of its own, from `first` to `last`, or all share one.

    - `records`: after the changes; b"": the key was deleted;
    - `replaced`: before the changes; None: the key was absent. It is () where they are not known;
    - `size_bytes`: decides which runs a snapshot holds, so it follows from the log alone;
    - `replaced_bytes`: of `replaced`, which count in memory."""

    first: int
    last: int
    keys: Sequence[bytes]
    records: Sequence[bytes]
    replaced: Sequence[bytes | None]
    size_bytes: int
    replaced_bytes: int

    @property
    def revisions(self) -> Sequence[int]:
        """The revision of each change."""
        if self.last > self.first:
            return range(self.first, self.last + 1)
        return (self.first,) * len(self.keys)

    @property
    def weight(self) -> int:
        """How much the run counts where it is decided what a snapshot holds."""
        return min(self.size_bytes, MAX_WEIGHT)


class ChangeBatch(NamedTuple):
    """Changes in order. All changes up to `revision` were looked at, and those that were asked for are among these."""

    changes: list[Change] | list[FullChange]
    revision: int


_ALL = Details()
_GONE = Run(0, 0, (), (), (), 0, 0)
_last = itemgetter(Run._fields.index("last"))
_new = tuple.__new__


def runs_of(steps: Sequence[Step], command_bytes: int, keeps_replaced: bool) -> list[Run]:
    """Return the runs of a write set: one for each series of changes with a revision each, and for each step whose
    changes share one. `command_bytes`: the size of the entry's command."""
    if len(steps) > 1:
        steps = list(_series_of(steps))
    runs = []
    for first, last, keys, replaced, records in steps:
        size_bytes = command_bytes + _ENTRY_BYTES + _CHANGE_BYTES * len(keys)
        command_bytes = 0
        before, replaced_bytes = (replaced, bytes_of(replaced)) if keeps_replaced else ((), 0)
        runs.append(_new(Run, (first, last, keys, records, before, size_bytes, replaced_bytes)))
    return runs


def _series_of(steps: Sequence[Step]) -> Iterator[Step]:
    """Join the steps that follow each other and whose changes have a revision each."""
    for are_apart, series in groupby(steps, is_apart):
        if are_apart:
            firsts, lasts, *columns = zip(*series, strict=True)
            keys, replaced, records = [tuple(chain.from_iterable(column)) for column in columns]
            yield Step(firsts[0], lasts[-1], keys, replaced, records)
        else:
            yield from series


def is_apart(step: Step | Run) -> bool:
    """Whether each of these changes has a revision of its own."""
    return step.last - step.first + 1 == len(step.keys)


def bytes_of(records: Sequence[bytes | None]) -> int:
    """Return the size of these records, some of which may be absent."""
    if len(records) == 1:
        return len(records[0] or b"")
    return sum(map(len, filter(None, records)))


def _parts_of(run: Run) -> Iterator[Run]:
    """Split a run into parts that fit into the rows of a snapshot. All but the first have size 0."""
    first, last, keys, records, replaced, size_bytes, _ = run
    are_apart = last > first
    for at in range(0, len(keys), MAX_CHUNK_ROWS):
        rows = slice(at, at + MAX_CHUNK_ROWS)
        revisions = (first + at, min(last, first + at + MAX_CHUNK_ROWS - 1)) if are_apart else (first, last)
        yield Run(*revisions, keys[rows], records[rows], replaced[rows], 0 if at else size_bytes, 0)


def joined(run: Run, rest: Run) -> Run:
    return run._replace(
        last=rest.last,
        keys=(*run.keys, *rest.keys),
        records=(*run.records, *rest.records),
        replaced=(*run.replaced, *rest.replaced),
        replaced_bytes=run.replaced_bytes + rest.replaced_bytes,
    )


class History:
    """All changes after revision `begin`.

    - `readable`: all replaced records of the changes after it are known;
    - `added_bytes`: the size of all runs that were ever added;
    - `most_bytes`: how much of this node's memory the history may take."""

    def __init__(self, begin: int = 0, most_bytes: int | None = None) -> None:
        self.begin = self.readable = begin
        self.added_bytes = 0
        self.most_bytes = HISTORY_BYTES if most_bytes is None else most_bytes
        self._free_bytes = self.most_bytes + SLACK_BYTES
        # A list whose first elements are gone, not a deque: a client that lags behind begins anywhere in it.
        self._runs: list[Run] = []
        self._head = 0

    def __len__(self) -> int:
        return len(self._runs) - self._head

    def add(self, run: Run) -> None:
        """Add the newest run, and forget old ones if there is no more room."""
        _, last, keys, _, replaced, size_bytes, replaced_bytes = run
        self._runs.append(run)
        if keys and not replaced:
            self.readable = last
        self.added_bytes += size_bytes
        self._free_bytes -= size_bytes + replaced_bytes
        if self._free_bytes < 0:
            self._forget_oldest()

    def _forget_oldest(self) -> None:
        """Forget the oldest runs: several at a time, which takes little longer than one. The newest stays, however
        large: a watcher that keeps up needs it."""
        head = self._head
        newest = len(self._runs) - 1
        while self._free_bytes < SLACK_BYTES and head < newest:
            self._free_bytes += self._runs[head].size_bytes + self._runs[head].replaced_bytes
            head += 1
        if head > self._head:
            self.begin = max(self.begin, self._runs[head - 1].last)
            self._drop(head)

    def forget(self, through: int) -> None:
        """Forget the changes up to that revision."""
        if through > self.begin:
            self.begin = through
            head = bisect_right(self._runs, through, self._head, key=_last)
            for run in self._runs[self._head : head]:
                self._free_bytes += run.size_bytes + run.replaced_bytes
            self._drop(head)

    def _drop(self, head: int) -> None:
        runs = self._runs
        if 2 * head > len(runs):
            del runs[:head]
            head = 0
        else:
            runs[self._head : head] = [_GONE] * (head - self._head)
        self._head = head

    def since(
        self,
        revision: int,
        start: bytes,
        end: bytes | None,
        present: int,
        details: Details | None = None,
        oldest: int = 0,
    ) -> ChangeBatch:
        """Return what was changed after `revision`, which is at least `begin`, in the keys from `start` to before `end`
        (None: to the last key).

        `present`: the store's revision. `details`: which changes to return, as a `FullChange`; None: all, as a
        `Change`. `oldest`: entries from before that revision are left out.

        At most `MAX_LOOKED_AT` changes are looked at, and about `MAX_TOLD_BYTES` returned, but at least one if there is
        any, and all changes of a revision or none."""
        changes: list[Any] = []
        left_bytes, left = MAX_TOLD_BYTES, MAX_LOOKED_AT
        if revision >= present:
            return ChangeBatch(changes, revision)
        alone = start if end == start + b"\0" else None
        for run in self._runs_since(revision):
            keys = run.keys
            if alone is None or alone in keys:
                for at, number in enumerate(run.revisions):
                    key = keys[at]
                    if number <= revision or key < start or (end is not None and key >= end):
                        continue
                    change = change_of(run, at, number, details or _ALL, oldest)
                    if change is None:
                        continue
                    left_bytes -= _told_bytes(change)
                    if left_bytes < 0 and changes and changes[-1][2] != number:
                        return ChangeBatch(changes, number - 1)
                    changes.append(change if details else change[:5])
            left -= len(keys) or 1  # a revision without changes, as the first one is at feature level 2
            if left <= 0:
                return ChangeBatch(changes, run.last)
        return ChangeBatch(changes, present)

    def replaced_since(self, revision: int, start: bytes, end: bytes | None) -> dict[bytes, bytes | None]:
        """Return the records as of `revision`, which is at least `begin`, of the keys in a range that were changed
        after it."""
        then: dict[bytes, bytes | None] = {}
        alone = start if end == start + b"\0" else None
        for run in self._runs_since(revision, len(self._runs)):
            if alone is not None and alone not in run.keys:
                continue
            skipped = 0 if run.first > revision else revision - run.first + 1
            for key, old in islice(zip(run.keys, run.replaced, strict=True), skipped, None):
                if key >= start and (end is None or key < end):
                    then.setdefault(key, old)
        return then

    def _runs_since(self, revision: int, most: int | None = None) -> Sequence[Run]:
        """Return the runs from the one with the next change on: `most` of them; None: as many as are looked at at
        once."""
        runs = self._runs
        position = len(runs) - 1  # a client that keeps up needs only the newest
        if runs[position].first > revision + 1:
            position = bisect_right(runs, revision, self._head, key=_last)
        return runs[position : position + (MAX_LOOKED_AT if most is None else most)]

    def _from_newest(self) -> Iterator[Run]:
        return islice(reversed(self._runs), len(self))

    def keys_since(self, revision: int) -> list[bytes]:
        """Return the keys of all remembered changes after `revision`, which is that of the last change of an entry."""
        keys: list[bytes] = []
        for run in self._from_newest():
            if run.first <= revision:
                break
            keys += run.keys
        return keys

    def saved(self) -> deque[Run]:
        """Return the runs that a snapshot holds, the oldest first: the newest that together weigh `SAVED_WEIGHT`, in
        parts of at most `MAX_CHUNK_ROWS` changes. The newest of them have their replaced records, up to
        `SAVED_REPLACED_BYTES`."""
        left, left_replaced = SAVED_WEIGHT, SAVED_REPLACED_BYTES
        newest: deque[Run] = deque()
        for run in self._from_newest():
            if left <= 0:
                break
            left -= run.weight
            left_replaced -= run.replaced_bytes
            if left_replaced < 0:
                run = run._replace(replaced=())
            newest.extendleft(reversed(list(_parts_of(run))) if len(run.keys) > MAX_CHUNK_ROWS else (run,))
        return newest

    def load(self, runs: Sequence[Run]) -> None:
        """Add the runs of another machine that follow `begin`."""
        for run in runs:
            self.add(run)

    def discard(self, count: int) -> int:
        """Free about `count` changes of a history that is not needed any more. Returns how many were freed."""
        freed = 0
        while len(self) and freed < count:
            freed += len(self._runs.pop().keys)
        return freed


def change_of(run: Run, at: int, revision: int, details: Details, oldest: int) -> FullChange | None:
    """Return the change at this position with the wanted details; None: it was not asked for."""
    key, record = run.keys[at], run.records[at]
    if not (details.puts if record else details.deletes):
        return None
    previous = None
    if details.previous and run.replaced and revision > oldest:
        replaced = run.replaced[at]
        previous = None if replaced is None else full_entry_of(key, replaced)
        if previous is not None and details.keys_only:
            previous = (key, None, *previous[2:])
    if not record:
        return key, None, revision, 0, 0, 0, previous
    create_revision, version = create_revision_and_version_of(record)
    value = None if details.keys_only else value_of(record)
    return key, value, revision, create_revision, version, lease_of(record), previous


def _told_bytes(change: FullChange) -> int:
    """Return how much a change adds to an answer, apart from its numbers."""
    previous = change[6]
    return len(change[0]) + len(change[1] or b"") + (len(previous[1] or b"") if previous is not None else 0)


def take_runs(runs: deque[Run], max_runs: int, max_bytes: int) -> list[Run]:
    """Remove and return the first runs: at most `max_runs`, of together about `max_bytes`, but at least one if there is
    any."""
    taken: list[Run] = []
    left_bytes = _MOST_TAKEN_BYTES  # a transaction that keeps a value is small, and its record is not
    while runs and len(taken) < max_runs:
        run = runs[0]
        max_bytes -= run.size_bytes
        left_bytes -= bytes_of(run.keys) + bytes_of(run.records) + bytes_of(run.replaced)
        if taken and (max_bytes < 0 or left_bytes < 0):
            break
        taken.append(runs.popleft())
    return taken
