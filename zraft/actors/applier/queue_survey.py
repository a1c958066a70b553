"""Measures all queues for `/metrics`. Writes do nothing for it: a scrape starts a survey, which runs in short slices.

A queue is known only by its keys, so a survey searches the whole key index, but skips the jobs of each queue that it
finds. Entries are applied between slices, so the result is not from a single revision.

The time in a job's name does not prove that it has waited. The job may have been running or delayed until a moment ago,
or its producer's clock may be wrong. So each queue has *witnesses*: jobs that earlier surveys saw waiting. A claim
rewrites its job, so a witness that is unchanged and has no claim has been waiting ever since. New witnesses come from
the end of the line, and therefore also show a queue that moves but falls behind.
"""

from __future__ import annotations

import re
from collections import deque
from collections.abc import Iterable
from itertools import islice, zip_longest
from typing import NamedTuple

from zraft.bus.actor import Context
from zraft.messages import QueueReport, QueueRow, SurveyQueues
from zraft.protocol.codec import prefix_end
from zraft.protocol.key_layout import CLAIMS, DEAD, DELAYED, ITEM_NAME, ITEMS, claim_of
from zraft.statemachine.contents import Contents
from zraft.statemachine.query_handlers import CountWaiters
from zraft.statemachine.record import mod_revision_of, value_of
from zraft.statemachine.work import Work, smallest

MAX_ROWS = 200
"""The queues that are reported by name."""

SLICE_UNITS = 16_384
"""About a millisecond. A unit is the cost of searching one key."""

PAUSE_MS = 3
"""The pause after a slice, in which the other actors get the GIL."""

REUSE_MS = 125
"""How long a report is reused for each slice that it took, which bounds the CPU time at any rate of scrapes."""

STEP_KEYS = 1_024
FIRST_STEP_KEYS = 8
"""The search resumes with few keys after a queue, because the next one probably follows."""

MIN_WITNESS_GAP_MS = 1_000
WITNESSES_PER_WAIT = 8
"""Witnesses are this fraction of the wait apart, so their number grows only with its logarithm."""

_LOOKUP_UNITS = 8
_QUEUE_UNITS = 512
_find_item = re.compile(ITEMS + ITEM_NAME).search
_match_item = re.compile(rb"(.*)%s%s" % (ITEMS, ITEM_NAME), re.DOTALL).fullmatch
_match_name = re.compile(ITEM_NAME).fullmatch


class _Witness(NamedTuple):
    key: bytes
    mod_revision: int
    seen_ms: int


class QueueSurvey:
    """The surveys of one store. Call `run_slice` at `next_ms`, which is None unless one is running."""

    def __init__(self, context: Context, store: Contents) -> None:
        self._context = context
        self._store = store
        self._witnesses: dict[bytes, deque[_Witness]] = {}  # by queue, the oldest first
        self._work: Work[QueueReport] | None = None
        self._slices = 0
        self.next_ms: int | None = None

    def begin(self, message: SurveyQueues, waiters: CountWaiters) -> None:
        """Start a survey, unless one is running."""
        if self._work is None:
            self._work = self._survey(message.unix_ns, waiters)
            self._slices = 0
            self.next_ms = 0

    def stop(self) -> None:
        self._work = self.next_ms = None

    def run_slice(self) -> None:
        if self._work is None or self._context.now_ms() < (self.next_ms or 0):
            return
        self._slices += 1
        units = 0
        try:
            while units < SLICE_UNITS:
                units += next(self._work)
        except StopIteration as finished:
            self.stop()
            self._context.send("monitor", finished.value)
        else:
            self.next_ms = self._context.now_ms() + PAUSE_MS

    def _survey(self, unix_ns: int, waiters: CountWaiters) -> Work[QueueReport]:
        rows: dict[bytes, QueueRow] = {}
        dead: dict[bytes, int] = {}
        witnesses: dict[bytes, deque[_Witness]] = {}
        start = b""
        while (queue := (yield from self._find_queue(start))) is not None:
            end = _end_of(queue + ITEMS)
            if queue.endswith(DEAD):
                dead[queue.removesuffix(DEAD)] = self._store.order.count_between(queue + ITEMS, end)
            else:
                witnesses[queue] = self._witnesses.get(queue, deque())
                rows[queue] = yield from self._measure(queue, unix_ns, witnesses[queue])
            start = end
            yield _QUEUE_UNITS
        self._witnesses = witnesses
        for queue, count in dead.items():
            rows[queue] = rows.get(queue, QueueRow(queue))._replace(dead=count)
            yield _QUEUE_UNITS // 16
        for queue, count in list(waiters()):
            if not queue.endswith(DEAD):
                rows[queue] = rows.get(queue, QueueRow(queue))._replace(clients=count)
            yield _QUEUE_UNITS // 16
        queues = len(rows)
        named = yield from _choose(rows)
        return QueueReport(tuple(named), (_total(rows.values()),) if rows else (), queues, self._slices * REUSE_MS)

    def _find_queue(self, start: bytes) -> Work[bytes | None]:
        """Return the queue of the first job from the key `start` on."""
        count = FIRST_STEP_KEYS
        while keys := self._store.order.first_between(start, None, count):
            joined = b"".join(keys)  # one search of this is several times faster than one for each key
            yield len(keys) + len(joined) // 128
            if _find_item(joined):
                for match in filter(None, map(_match_item, filter(_find_item, keys))):
                    return match[1]
                yield len(keys) * _LOOKUP_UNITS
            start = keys[-1] + b"\0"
            count = min(4 * count, STEP_KEYS)
        return None

    def _measure(self, queue: bytes, unix_ns: int, witnesses: deque[_Witness]) -> Work[QueueRow]:
        claimed, delayed = yield from self._count_claims(queue)
        total = self._store.order.count_between(queue + ITEMS, _end_of(queue + ITEMS))
        # The claim of a job that an operator has deleted stays until its lease ends.
        claimed = min(claimed, total)
        delayed = min(delayed, total - claimed)
        now_ms = self._context.now_ms()
        while witnesses and not self._is_still_waiting(queue, witnesses[0]):
            witnesses.popleft()
        wait_ms = now_ms - witnesses[0].seen_ms if witnesses else 0
        oldest_due_ms = 0
        first = yield from self._find_due(queue, unix_ns, reverse=False)
        if first is not None:
            oldest_due_ms = (unix_ns - int(first.key.removeprefix(queue + ITEMS)[:16], 16)) // 1_000_000
            gap_ms = max(MIN_WITNESS_GAP_MS, wait_ms // WITNESSES_PER_WAIT)
            if not witnesses or now_ms - witnesses[-1].seen_ms >= gap_ms:
                last = yield from self._find_due(queue, unix_ns, reverse=True)
                if not witnesses:
                    witnesses.append(first)  # the newest jobs may always be canceled
                if last is not None and last.key != witnesses[-1].key:
                    witnesses.append(last)
        return QueueRow(queue, total - claimed - delayed, delayed, claimed, 0, 0, oldest_due_ms, wait_ms)

    def _count_claims(self, queue: bytes) -> Work[tuple[int, int]]:
        """Return the number of claims that workers hold, and the number of delays."""
        start, end = queue + CLAIMS, _end_of(queue + CLAIMS)
        total = delayed = 0
        while True:
            keys = self._store.order.first_between(start, end, STEP_KEYS)
            total += len(keys)
            delayed += [*map(value_of, map(self._store.records.__getitem__, keys))].count(DELAYED)
            yield len(keys) * _LOOKUP_UNITS
            if len(keys) < STEP_KEYS:
                return total - delayed, delayed
            start = keys[-1] + b"\0"

    def _find_due(self, queue: bytes, unix_ns: int, reverse: bool) -> Work[_Witness | None]:
        """Return the first or the last job that is due and has no claim."""
        records = self._store.records
        items = queue + ITEMS
        start, end = items, items + b"%016x" % unix_ns
        while True:
            count = 0
            for count, key in enumerate(islice(self._store.order.irange(start, end, (False, False), reverse), 128), 1):
                if claim_of(queue, key) not in records and _match_name(key, len(items)):
                    found = _Witness(key, mod_revision_of(records[key])[0], self._context.now_ms())
                    yield count * _LOOKUP_UNITS
                    return found
            if not count:
                return None
            start, end = (start, key) if reverse else (key, end)
            yield count * _LOOKUP_UNITS

    def _is_still_waiting(self, queue: bytes, witness: _Witness) -> bool:
        records = self._store.records
        record = records.get(witness.key)
        is_unchanged = record is not None and mod_revision_of(record)[0] == witness.mod_revision
        return is_unchanged and claim_of(queue, witness.key) not in records


def _end_of(prefix: bytes) -> bytes:
    end = prefix_end(prefix)
    assert end is not None, "the prefix ends with a slash"
    return end


def _choose(rows: dict[bytes, QueueRow]) -> Work[list[QueueRow]]:
    """Remove and return the queues that wait longest, have the most dead letters or are largest, in turns."""
    rankings = []
    for keys in (
        ((-row.wait_ms, -row.oldest_due_ms, row.name) if row.oldest_due_ms else None for row in rows.values()),
        ((-row.dead, row.name) if row.dead else None for row in rows.values()),
        ((-(row.waiting + row.delayed + row.claimed + row.clients), row.name) for row in rows.values()),
    ):
        rankings.append((yield from smallest(keys, MAX_ROWS, STEP_KEYS)))
    names = dict.fromkeys(key[-1] for turn in zip_longest(*rankings) for key in turn if key is not None)
    return [rows.pop(name) for name in sorted(islice(names, MAX_ROWS))]


def _total(rows: Iterable[QueueRow]) -> QueueRow:
    _, waiting, delayed, claimed, dead, clients, oldest_due_ms, wait_ms = zip(*rows, strict=True)
    return QueueRow(
        b"", sum(waiting), sum(delayed), sum(claimed), sum(dead), sum(clients), max(oldest_due_ms), max(wait_ms)
    )
