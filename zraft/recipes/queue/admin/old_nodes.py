"""Stands in for the query QUEUES on nodes up to 0.7.0, with a few requests for each queue."""

from __future__ import annotations

from contextlib import suppress
from dataclasses import astuple

from zraft.client import txn
from zraft.errors import PermissionDenied, Unsupported
from zraft.protocol.codec import prefix_end
from zraft.protocol.key_layout import failure_in, listed_name, queue_of
from zraft.recipes.adapters import RecipeClient
from zraft.recipes.queue import hints
from zraft.recipes.queue.admin.listing import count_items, list_items, read_held, read_page
from zraft.recipes.queue.layout import Layout, is_id, names_at

PAGE_KEYS = 1024
PAGE_RECORDS = 64

Row = tuple[tuple[int, ...], int, int | None, bytes | None, bytes]
"""The counts, the failing jobs, the waiting clients, the name of the first waiting job, and that of the queue."""


async def read_queues(client: RecipeClient, prefix: bytes, start: bytes, limit: int) -> tuple[list[Row], bytes]:
    start = max(start, prefix)
    names, following = await _find_queues(client, prefix, start, limit)
    waiters = await read_waiters(client, prefix.removesuffix(b"/"))
    for name in (listed_name(queue, prefix) for queue in waiters or ()):
        if name is not None and start <= name + b"/" and (not following or name + b"/" < following):
            names.add(name)
    return [await read_queue(client, name, waiters) for name in sorted(names)], following


async def _find_queues(client: RecipeClient, prefix: bytes, start: bytes, limit: int) -> tuple[set[bytes], bytes]:
    """The keys of a queue are skipped. All others have to be read."""
    names: set[bytes] = set()
    while page := await read_page(client, txn.between(start, prefix_end(prefix)), PAGE_KEYS, keys_only=True):
        for entry in page:
            if (name := listed_name(queue_of(entry.key), prefix)) is not None:
                if name not in names and len(names) == limit:
                    return names, entry.key
                names.add(name)
        last = page[-1].key
        start = last + b"\0" if queue_of(last) is None else last.rpartition(b"/")[0] + b"0"  # "0" follows "/"
    return names, b""


async def read_waiters(client: RecipeClient, prefix: bytes) -> dict[bytes, int] | None:
    """Return the clients that wait for each queue with this prefix, or None on nodes up to 0.6.0."""
    start, waiters = prefix, []
    with suppress(Unsupported):
        while page := await hints.waited_queues(client, start, prefix_end(prefix)):
            waiters += page
            start = page[-1][0] + b"\0"
        return dict(waiters)
    return None


async def read_queue(client: RecipeClient, name: bytes, waiters: dict[bytes, int] | None) -> Row:
    counts, layout = await count_items(client, name), Layout(name)
    waiting = (await list_items(client, name, "waiting", b"", 1, estimates=True))[0] if counts.waiting else []
    first = next(filter(is_id, (item.entry.key.removeprefix(layout.items) for item in waiting)), None)
    clients = None if waiters is None else waiters.get(name, 0)
    return astuple(counts), await _count_failing(client, layout), clients, first, name


async def _count_failing(client: RecipeClient, layout: Layout) -> int:
    count, keys = 0, txn.prefix(layout.records)
    with suppress(PermissionDenied):  # the credentials may not cover the records
        while page := await read_page(client, keys, PAGE_RECORDS):
            failures = list(filter(None, (failure_in(entry.value) for entry in page)))
            items = [txn.range(names_at(layout.items, position), limit=0) for position, _ in failures]
            claims = [read_held(names_at(layout.claims, position)) for position, _ in failures]
            results = (await client.txn([], items + claims)).results
            for (_, is_repeated), item, held in zip(failures, results, results[len(items) :], strict=False):
                count += bool(item.total and (is_repeated or not held))
            keys = txn.between(page[-1].key + b"\0", keys.end)
    return count
