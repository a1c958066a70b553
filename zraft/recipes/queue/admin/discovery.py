"""Finds queues, which are known only by their keys and by the clients that wait for them.

One key is enough to find a queue, and the rest of its folder is skipped. Doing that in key order would take a request
for each queue. So the unsearched keys are kept as *spans*, and one transaction reads both ends of hundreds of them.
What remains of a span between two queues is split. A span that starts with other keys is read in growing pages,
because any key may be a queue's.
"""

from __future__ import annotations

from contextlib import suppress
from math import inf
from typing import NamedTuple

from zraft.client import txn
from zraft.client.pages import PAGE_ENTRIES
from zraft.client.values import Entries
from zraft.errors import Unsupported
from zraft.protocol.codec import common_prefix, prefix_end
from zraft.protocol.query_schema import MAX_QUEUE_NAMES
from zraft.recipes.adapters import RecipeClient
from zraft.recipes.queue import hints
from zraft.recipes.queue.admin.listing import Reads, read_groups, read_page
from zraft.recipes.queue.layout import DEAD, MAX_NAME_BYTES, queue_of

SEARCH_KEYS = 4 * PAGE_ENTRIES
MAX_SHARED_KEYS = 64
"""A larger page is a request of its own."""

GROWTH = 8
MAX_PARTS = 6
"""With more parts, most of them are empty."""


class _Span(NamedTuple):
    start: bytes
    end: bytes | None
    page_keys: int = 1


async def all_queues(client: RecipeClient, prefix: bytes) -> list[bytes]:
    """Return the sorted names of all queues under a prefix."""
    search = _Search(client, prefix, prefix)
    await search.add_waited(inf)
    while search.spans:
        await search.advance(len(search.spans))
    return sorted(search.positions)


async def find_queues(client: RecipeClient, prefix: bytes, start: bytes, limit: int) -> tuple[list[bytes], bytes]:
    """Return up to `limit` names from the key `start` on, and the key at which to continue, or b"" at the end.

    A call ends after about `SEARCH_KEYS` keys that belong to no queue.
    """
    search = _Search(client, prefix, start)
    await search.add_waited(limit)
    while True:
        await search.advance(limit)
        following = search.spans[0].start if search.spans else b""
        found = sorted((key, name) for name, key in search.positions.items() if key < following or not following)
        if len(found) > limit or not following or search.other_keys >= SEARCH_KEYS:
            return [name for _, name in found[:limit]], found[limit][0] if len(found) > limit else following


async def waited_queues(client: RecipeClient, start: bytes, end: bytes | None, enough: float = inf) -> dict[bytes, int]:
    """Read pages of `hints.waited_queues` until there are `enough` queues."""
    clients: dict[bytes, int] = {}
    while True:
        rows = await hints.waited_queues(client, start, end)
        clients.update(rows)
        if len(rows) < MAX_QUEUE_NAMES or len(clients) >= enough:
            return clients
        start = rows[-1][0] + b"\0"


class _Search:
    """`spans` are in key order. `positions` has the lowest key at which each queue was found."""

    def __init__(self, client: RecipeClient, prefix: bytes, start: bytes) -> None:
        self._client = client
        self._prefix = prefix
        self._start = start
        self.spans = [_Span(start, prefix_end(prefix))]
        self.positions: dict[bytes, bytes] = {}
        self.other_keys = 0

    async def add_waited(self, limit: float) -> None:
        """Add more than `limit` of the queues that clients wait for. They may have no key, so their name is one."""
        start = self._prefix.removesuffix(b"/") if self._start == self._prefix else self._start
        with suppress(Unsupported):
            enough = 2 * (limit + 1)  # a queue and its dead letters are listed as one
            for queue in await waited_queues(self._client, start, prefix_end(self._prefix), enough):
                self._add(queue, max(queue, self._start))

    async def advance(self, max_spans: int) -> None:
        """Read the first span, and those of the first `max_spans` that can share a request."""
        shared = [span for span in self.spans[:max_spans] if span.page_keys <= MAX_SHARED_KEYS]
        results = await read_groups(self._client, list(map(_reads_of, shared)))
        rests = {span: self._rest(span, page, last) for span, (page, last) in zip(shared, results, strict=True)}
        first = self.spans[0]
        if first not in rests:
            page = await read_page(self._client, txn.between(first.start, first.end), first.page_keys, keys_only=True)
            rests[first] = self._rest(first, page, None)
        self.spans = [rest for span in self.spans for rest in rests.get(span, [span])]

    def _rest(self, span: _Span, page: Entries, last: Entries | None) -> list[_Span]:
        """Add the queues of these keys, and return what remains of their span."""
        names = [self._add(queue_of(entry.key), entry.key) for entry in page]
        self.other_keys += names.count(None)
        if not page.more:
            return []
        if names[-1] is None:
            # Other keys between queues must not make the search read all their jobs.
            page_keys = 1 if any(names) else min(GROWTH * span.page_keys, PAGE_ENTRIES)
            return [_Span(page[-1].key + b"\0", span.end, page_keys)]
        start = _folder_of(page[-1].key) + b"0"  # "0" follows "/"
        if last is None:
            return [_Span(start, span.end)] if span.end is None or start < span.end else []
        last_key = last[0].key
        last_name = self._add(queue_of(last_key), last_key)
        end = last_key if last_name is None else _folder_of(last_key) + b"/"
        if start >= end:
            return []
        bounds = [start, *(() if last_name == names[-1] else _bounds_between(start, end)), end]
        return list(map(_Span, bounds, bounds[1:]))

    def _add(self, queue: bytes | None, key: bytes) -> bytes | None:
        """Add and return the queue, or the one whose dead letters it holds, if all its keys have the prefix."""
        for name in () if queue is None else (queue.removesuffix(DEAD), queue):
            if (name + b"/").startswith(self._prefix) and len(name) <= MAX_NAME_BYTES:
                self.positions[name] = min(key, self.positions.get(name, key))
                return name
        return None


def _reads_of(span: _Span) -> Reads:
    keys = txn.between(span.start, span.end)
    ends = [
        txn.range(keys, limit=span.page_keys, keys_only=True),
        txn.range(keys, limit=1, keys_only=True, descending=True),
    ]
    return Reads(ends, max(len(span.start), len(span.end or b"")), any_keys=span.page_keys + 1)


def _folder_of(key: bytes) -> bytes:
    return key.rpartition(b"/")[0]


def _bounds_between(start: bytes, end: bytes) -> list[bytes]:
    """Split a range at the first byte in which its ends differ."""
    common = common_prefix(start, end)
    low = start[len(common)] if len(start) > len(common) else 0
    high = end[len(common)]
    bounds = (common + bytes([byte]) for byte in range(high, low, -((high - low) // MAX_PARTS + 1)))
    return sorted(bound for bound in bounds if bound < end)
