"""Finds, counts and lists queues: for `Queue.counts`, `zraft-cli queues` and the console.

A queue is known only by its keys, which `layout` describes, and the clients that wait for it.
"""

from __future__ import annotations

from collections.abc import Sequence
from contextlib import suppress
from dataclasses import dataclass
from operator import itemgetter
from typing import NamedTuple

from zraft.client import leases, txn
from zraft.client.leases import LeaseDetails
from zraft.client.pages import PAGE_BYTES, PAGE_ENTRIES, page_request
from zraft.client.values import Entries, KeyValue
from zraft.errors import Unsupported
from zraft.protocol.codec import prefix_end
from zraft.protocol.key_layout import CLAIMS, ITEMS
from zraft.recipes.adapters import RecipeClient
from zraft.recipes.queue import hints, records
from zraft.recipes.queue.layout import DEAD, DELAYED, MAX_NAME_BYTES, Layout, deliveries, position_of, queue_of
from zraft.recipes.queue.records import Record

STATES = ("waiting", "delayed", "claimed", "dead")

FIRST_PAGE_KEYS = 16
"""Reads start small, because most of a page that begins in a queue is skipped."""

SEARCH_KEYS = 4 * PAGE_ENTRIES
SLICE_BYTES = 2 * 1024 * 1024
"""The size of the claims that one transaction filters. It stays within the limits on scans and on responses."""


@dataclass(frozen=True, slots=True)
class QueueCounts:
    """The number of a queue's items in each state.

    Attributes:
        waiting: Items that a worker can take now.
        delayed: Items that are not due yet, after a delayed `put` or a failed attempt.
        claimed: Items that a worker holds.
        dead: Items in `dead_letters`.
    """

    waiting: int
    delayed: int
    claimed: int
    dead: int


class ListedItem(NamedTuple):
    """An item without its payload. `id` is its job's, and `lease` belongs to its claim.

    `error` is the job's last one, from the time `failed_at`. A dead letter of an older worker has no `attempts`.
    """

    id: bytes
    entry: KeyValue
    state: str
    attempts: int | None
    lease: int
    record: Record | None

    @property
    def error(self) -> str | None:
        return None if self.record is None else self.record.error or None

    @property
    def failed_at(self) -> int | None:
        return None if self.record is None else self.record.failed_at or None


async def find_queues(client: RecipeClient, prefix: bytes, start: bytes, limit: int) -> tuple[list[bytes], bytes]:
    """Return up to `limit` names from the key `start` on, and the key at which to continue, or b"" at the end.

    The keys of a queue are skipped. All others have to be read, so a call ends after about `SEARCH_KEYS` of them.
    """
    names: dict[bytes, None] = {}
    waited = await _waited_queues(client, prefix)
    end, size, scanned = prefix_end(prefix), FIRST_PAGE_KEYS, 0
    while scanned < SEARCH_KEYS:
        page = await read_page(client, txn.between(start, end), size, keys_only=True)
        found = [(entry.key, _listed_name(queue_of(entry.key), prefix)) for entry in page]
        following = b""
        if page.more and found[-1][1] is None:
            following, size = page[-1].key + b"\0", min(4 * size, PAGE_ENTRIES)
        elif page.more:
            following, size = page[-1].key.rpartition(b"/")[0] + b"0", FIRST_PAGE_KEYS  # "0" follows "/"
        found += [(key, name) for key, name in waited if start <= key and (key < following or not following)]
        for key, name in sorted(found, key=itemgetter(0)):
            if name is not None:
                if name not in names and len(names) == limit:
                    return list(names), key
                names[name] = None
        start, scanned = following, scanned + len(page)
        if not start:
            break
    return list(names), start


async def _waited_queues(client: RecipeClient, prefix: bytes) -> list[tuple[bytes, bytes | None]]:
    """Return the queues that clients wait for. They may have no key, so each comes with one that gives its position."""
    queues: list[bytes] = []
    start = prefix.removesuffix(b"/")
    with suppress(Unsupported):
        while rows := await hints.waited_queues(client, start, prefix_end(prefix)):
            queues += [queue for queue, _ in rows]
            start = queues[-1] + b"\0"
    return [(queue + ITEMS, _listed_name(queue, prefix)) for queue in queues]


def _listed_name(queue: bytes | None, prefix: bytes) -> bytes | None:
    """Return the queue or, for dead letters, the one that they belong to, if all its keys have the prefix."""
    for name in () if queue is None else (queue.removesuffix(DEAD), queue):
        if (name + b"/").startswith(prefix) and len(name) <= MAX_NAME_BYTES:
            return name
    return None


async def count_items(client: RecipeClient, name: bytes) -> QueueCounts:
    """Count without reading items. Only its value tells a claim from a delay, so the node filters those."""
    totals = [txn.range(name + ITEMS, limit=0), txn.range(name + DEAD + ITEMS, limit=0)]
    claimed = delayed = 0
    for keys in await _slices(client, txn.prefix(name + CLAIMS), SLICE_BYTES // (len(client.prefix + name) + 128)):
        read_held = txn.range(keys, keys_only=True, where=[txn.entry.value != DELAYED])
        items, dead, held = (await client.txn([], [*totals, read_held])).results
        claimed += len(held)
        delayed += held.total - len(held)
    # The claim of an item that an operator has deleted stays until its lease ends.
    claimed = min(claimed, items.total)
    delayed = min(delayed, items.total - claimed)
    return QueueCounts(items.total - claimed - delayed, delayed, claimed, dead.total)


async def _slices(client: RecipeClient, whole: txn.Keys, max_keys: int) -> list[txn.Keys]:
    """Bisect a range until no part has more than `max_keys` keys."""
    slices, pending = [], [whole]
    while pending:
        keys = pending.pop()
        first, last = await read_ends(client, keys)
        if first.total <= max_keys:
            slices.append(keys)
            continue
        width = max(len(first[0].key), len(last[0].key))
        low, high = (int.from_bytes(each[0].key.ljust(width, b"\0"), "big") for each in (first, last))
        middle = min(((low + high + 1) // 2).to_bytes(width, "big"), last[0].key)
        pending += [txn.between(keys.start, middle), txn.between(middle, keys.end)]
    return slices


async def list_items(
    client: RecipeClient, name: bytes, state: str | None, start: bytes, limit: int
) -> tuple[list[ListedItem], bytes]:
    """Return up to `limit` items in `state` from the name `start` on, and the name at which to continue, or b"".

    Without a state, they are all items but the dead letters.
    """
    layout = Layout(name + DEAD if state == "dead" else name)
    items, claims = layout.items, layout.claims
    end = prefix_end(items)
    if state in ("delayed", "claimed"):  # skip the backlog before and after them
        first, last = await read_ends(client, txn.between(claims + start, prefix_end(claims)))
        if not first:
            return [], b""
        start, end = first[0].key.removeprefix(claims), items + last[0].key.removeprefix(claims) + b"\0"
    found: list[tuple[KeyValue, KeyValue | None]] = []
    size = limit + 1
    while len(found) <= limit and (
        page := await read_page(client, txn.between(items + start, end), size, keys_only=True)
    ):
        after = page[-1].key.removeprefix(items) + b"\0"
        span = await client.range(txn.between(claims + start, claims + after))
        claim_of = {claim.key.removeprefix(claims): claim for claim in span}
        for entry in page:
            claim = claim_of.get(entry.key.removeprefix(items))
            if state in (None, "dead", _state_of(claim)):
                found.append((entry, claim))
        if not page.more:
            break
        start, size = after, 4 * size
    recorded = await records.read_of(client, layout, [entry for entry, _ in found[:limit]])
    listed = [_listed(layout, entry, claim, recorded.get(entry.key), state == "dead") for entry, claim in found[:limit]]
    return listed, found[limit][0].key.removeprefix(items) if len(found) > limit else b""


def _state_of(claim: KeyValue | None) -> str:
    if claim is None:
        return "waiting"
    return "delayed" if claim.value == DELAYED else "claimed"


def _listed(
    layout: Layout, entry: KeyValue, claim: KeyValue | None, record: Record | None, is_dead: bool
) -> ListedItem:
    job_id = position_of(entry.key.removeprefix(layout.items)) if record is None else record.id
    state = "dead" if is_dead else _state_of(claim)
    attempts: int | None = deliveries(entry)
    if is_dead or (record is not None and record.is_abandoned):
        attempts = None if record is None else record.attempts
    elif state == "claimed":
        attempts = max(1, deliveries(entry))  # 0.2.0 does not count deliveries
    return ListedItem(job_id, entry, state, attempts, claim.lease if claim else 0, record)


async def read_leases(client: RecipeClient, items: Sequence[ListedItem]) -> dict[int, LeaseDetails]:
    """Return the leases of these items by id, except those that have ended or that the client may not inspect."""
    requests = [leases.details(item.lease)._replace(cleans_up=True) for item in items if item.lease]
    outcomes = await client.send(requests) if requests else []
    return {each.id: each for each in outcomes if isinstance(each, LeaseDetails)}


async def read_ends(client: RecipeClient, keys: txn.Keys) -> list[Entries]:
    """Read the first and the last key of a range at one revision."""
    reads = [txn.range(keys, limit=1, keys_only=True, descending=descending) for descending in (False, True)]
    return (await client.txn([], reads)).results


async def read_page(client: RecipeClient, keys: txn.Keys, limit: int, keys_only: bool = False) -> Entries:
    """Unlike `client.range`, stop at `PAGE_BYTES`, so that the values fit into a transaction."""
    read = txn.read(keys, limit=limit, keys_only=keys_only)
    page: Entries = await client.send(page_request(read, 0, PAGE_BYTES, 0, stale=False))
    return page
