"""Finds, counts and lists queues, and requeues dead letters: for `Queue.counts`, `zraft-cli queues` and the console.

A queue is known only by its keys, which `layout` describes, and the clients that wait for it.
"""

from __future__ import annotations

import time
from collections.abc import Sequence
from contextlib import suppress
from dataclasses import dataclass
from operator import itemgetter
from typing import NamedTuple

from zraft.client import leases, txn
from zraft.client.leases import LeaseDetails
from zraft.client.pages import PAGE_BYTES, PAGE_ENTRIES, page_request
from zraft.client.values import Entries, KeyValue
from zraft.errors import Unsupported, ZraftError
from zraft.protocol.codec import prefix_end
from zraft.protocol.key_layout import CLAIMS, ITEMS
from zraft.protocol.limits import MAX_LIST
from zraft.recipes.adapters import RecipeClient
from zraft.recipes.queue import hints
from zraft.recipes.queue.layout import DEAD, DELAYED, MAX_NAME_BYTES, deliveries, is_id, queue_of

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
    """An item without its payload. `lease` belongs to its claim. A dead letter does not record its `attempts`."""

    id: bytes
    entry: KeyValue
    state: str
    attempts: int | None
    lease: int


class Requeued(NamedTuple):
    """The ids of the dead letters that were `moved`, and of those that were `skipped`: claimed, or not a queue's."""

    moved: list[bytes]
    skipped: list[bytes]


def cancellation(name: bytes, item_id: bytes) -> txn.Operation:
    """Delete an item and its delay, unless a worker holds it. The result is whether the item was deleted."""
    item = txn.key(name + ITEMS + item_id)
    claim = txn.key(name + CLAIMS + item_id)
    # A comparison of the value of a missing key fails, so a waiting item also takes the second branch.
    unless_held = txn.txn([claim.value != DELAYED], otherwise=[txn.delete(item), txn.delete(claim)])
    return unless_held._replace(convert=lambda result, revision: _was_deleted(unless_held.convert(result, revision)))


def _was_deleted(outcome: txn.TxnResult) -> bool:
    return not outcome.succeeded and outcome.results[0] > 0


async def find_queues(client: RecipeClient, prefix: bytes, start: bytes, limit: int) -> tuple[list[bytes], bytes]:
    """Return up to `limit` names from the key `start` on, and the key at which to continue, or b"" at the end.

    The keys of a queue are skipped. All others have to be read, so a call ends after about `SEARCH_KEYS` of them.
    """
    names: dict[bytes, None] = {}
    waited = await _waited_queues(client, prefix)
    end, size, scanned = prefix_end(prefix), FIRST_PAGE_KEYS, 0
    while scanned < SEARCH_KEYS:
        page = await _page(client, txn.between(start, end), size, keys_only=True)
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
        first, last = await _ends(client, keys)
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
    """Return up to `limit` items in `state` from the id `start` on, and the id at which to continue, or b"".

    Without a state, they are all items but the dead letters.
    """
    queue = name + DEAD if state == "dead" else name
    items, claims = queue + ITEMS, queue + CLAIMS
    end = prefix_end(items)
    if state in ("delayed", "claimed"):  # skip the backlog before and after them
        first, last = await _ends(client, txn.between(claims + start, prefix_end(claims)))
        if not first:
            return [], b""
        start, end = first[0].key.removeprefix(claims), items + last[0].key.removeprefix(claims) + b"\0"
    found: list[ListedItem] = []
    size = limit + 1
    while len(found) <= limit and (page := await _page(client, txn.between(items + start, end), size, keys_only=True)):
        after = page[-1].key.removeprefix(items) + b"\0"
        span = await client.range(txn.between(claims + start, claims + after))
        claim_of = {claim.key.removeprefix(claims): claim for claim in span}
        for entry in page:
            item_id = entry.key.removeprefix(items)
            item = _listed(item_id, entry, claim_of.get(item_id), is_dead=state == "dead")
            if state in (None, item.state):
                found.append(item)
        if not page.more:
            break
        start, size = after, 4 * size
    return found[:limit], found[limit].id if len(found) > limit else b""


def _listed(item_id: bytes, entry: KeyValue, claim: KeyValue | None, is_dead: bool) -> ListedItem:
    lease = claim.lease if claim else 0
    if is_dead:
        return ListedItem(item_id, entry, "dead", None, lease)
    if claim is None or claim.value == DELAYED:
        return ListedItem(item_id, entry, "delayed" if claim else "waiting", deliveries(entry), lease)
    return ListedItem(item_id, entry, "claimed", max(1, deliveries(entry)), lease)  # 0.2.0 does not count deliveries


async def read_leases(client: RecipeClient, items: Sequence[ListedItem]) -> dict[int, LeaseDetails]:
    """Return the leases of these items by id, except those that have ended or that the client may not inspect."""
    requests = [leases.details(item.lease)._replace(cleans_up=True) for item in items if item.lease]
    outcomes = await client.send(requests) if requests else []
    return {each.id: each for each in outcomes if isinstance(each, LeaseDetails)}


async def requeue(client: RecipeClient, name: bytes, ids: Sequence[bytes] | None) -> Requeued:
    """Move these dead letters, or all for None, to the end of their queue, where they start with no attempts.

    Each moves in one transaction that checks it, so this can be interrupted, repeated or run concurrently. The new key
    is shorter than the old one, so a full quota admits it.
    """
    dead = name + DEAD + ITEMS
    result = Requeued([], [])
    _, last = await _ends(client, txn.prefix(dead))
    if not last:
        return result
    spans = [txn.between(dead, last[0].key + b"\0")] if ids is None else [txn.key(dead + each) for each in ids]
    max_letters = min(MAX_LIST, PAGE_BYTES // (6 * (len(client.prefix + name) + 64)))  # a move names its keys six times
    try:
        for keys in spans:
            while page := await _page(client, keys, max_letters):
                # A job that fails again in the meantime is a newer dead letter, and must not go round forever.
                letters = [each for each in page if each.create_revision <= last.revision]
                await _move(client, name, letters, result)
                if not page.more:
                    break
                keys = txn.between(page[-1].key + b"\0", keys.end)
    except ZraftError as error:
        if result.moved:  # otherwise "it was not applied" would seem to cover the whole call
            error.args = (f"{error}; earlier transactions requeued {len(result.moved)}, and it is safe to repeat this",)
        raise
    return result


async def _move(client: RecipeClient, name: bytes, letters: Sequence[KeyValue], result: Requeued) -> None:
    moves, now_ns = {}, time.time_ns()
    for position, letter in enumerate(letters):
        item_id = letter.key.removeprefix(name + DEAD + ITEMS)
        if is_id(item_id) and not letter.lease:  # otherwise no queue wrote it
            stored, claim = txn.key(letter.key), txn.key(name + DEAD + CLAIMS + item_id)
            new_id = b"%016x-%s" % (now_ns + position, item_id.split(b"-")[1][:8])
            moves[item_id] = txn.txn(
                [stored.mod_revision == letter.mod_revision, claim.version == 0],
                then=[txn.delete(stored), txn.put(name + ITEMS + new_id, letter.value)],
                otherwise=[txn.range(stored, limit=0)],
            )
        else:
            result.skipped.append(item_id)
    outcomes = (await client.txn([], moves.values())).results if moves else []
    for item_id, outcome in zip(moves, outcomes, strict=True):
        if outcome.succeeded:
            result.moved.append(item_id)
        elif outcome.results[0].total:
            result.skipped.append(item_id)


async def _ends(client: RecipeClient, keys: txn.Keys) -> list[Entries]:
    """Read the first and the last key of a range at one revision."""
    reads = [txn.range(keys, limit=1, keys_only=True, descending=descending) for descending in (False, True)]
    return (await client.txn([], reads)).results


async def _page(client: RecipeClient, keys: txn.Keys, limit: int, keys_only: bool = False) -> Entries:
    """Unlike `client.range`, stop at `PAGE_BYTES`, so that the values fit into a transaction."""
    read = txn.read(keys, limit=limit, keys_only=keys_only)
    page: Entries = await client.send(page_request(read, 0, PAGE_BYTES, 0, stale=False))
    return page
