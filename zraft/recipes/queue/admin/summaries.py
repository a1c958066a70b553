"""What `zraft-cli queues` and the console show of each queue. Hundreds of queues share a request."""

from __future__ import annotations

from collections.abc import Sequence
from typing import NamedTuple

from zraft.client import txn
from zraft.client.values import Entries
from zraft.errors import Unsupported
from zraft.protocol.key_layout import CLAIMS, ITEMS
from zraft.recipes.adapters import RecipeClient
from zraft.recipes.queue.admin import QueueCounts
from zraft.recipes.queue.admin.discovery import waited_queues
from zraft.recipes.queue.admin.listing import (
    FEW_CLAIMS,
    Reads,
    count_items,
    counts_of,
    list_items,
    read_groups,
    read_held,
)
from zraft.recipes.queue.layout import DEAD, is_id, seconds_until_due

HEAD_KEYS = 32
"""A queue's first waiting job is usually among so many. Otherwise finding it takes requests of its own."""


class Summary(NamedTuple):
    """`oldest_due_seconds` is None if no job is waiting, and `waiting_clients` if the leader is too old to know."""

    counts: QueueCounts
    oldest_due_seconds: float | None
    waiting_clients: int | None

    def waits(self) -> dict[str, float | None]:
        """Return the JSON fields besides the counts."""
        return {"oldest_due_seconds": self.oldest_due_seconds, "waiting_clients": self.waiting_clients}


async def summarize(client: RecipeClient, names: Sequence[bytes], estimates: bool = False) -> list[Summary]:
    """Return the summary of each queue. For `estimates`, see `count_items`."""
    totals = dict(zip(names, await read_groups(client, [_reads_of(name, 0) for name in names]), strict=True))
    with_claims = {name: claims.total for name, (_, claims, _) in totals.items() if 0 < claims.total <= FEW_CLAIMS}
    details = await read_groups(client, [_reads_of(name, claims) for name, claims in with_claims.items()])
    totals.update(zip(with_claims, details, strict=True))
    clients = await _count_clients(client, names)
    summaries = []
    for name, (items, claims, dead, *held) in totals.items():
        if held or not claims.total:
            claimed = sum(map(len, held))
            counts = counts_of(items.total, claimed, claims.total - claimed, dead.total)
        else:
            counts = await count_items(client, name, estimates)
        first = await _first_waiting(client, name, items, claims) if counts.waiting else b""
        age = round(max(0.0, -seconds_until_due(first)), 3) if is_id(first) else None
        summaries.append(Summary(counts, age, None if clients is None else clients.get(name, 0)))
    return summaries


def _reads_of(name: bytes, claims: int) -> Reads:
    """Read the heads and totals of a queue that has about so many claims and, if there are any, the held ones."""
    head = min(claims + 1, HEAD_KEYS)
    reads = [txn.range(name + folder, limit=head, keys_only=True) for folder in (ITEMS, CLAIMS)]
    reads.append(txn.range(name + DEAD + ITEMS, limit=0))
    if claims:
        reads.append(read_held(txn.prefix(name + CLAIMS)))
    return Reads(reads, len(name), own_keys=2 * head + claims)


async def _first_waiting(client: RecipeClient, name: bytes, items: Entries, claims: Entries) -> bytes:
    claimed = [claim.key.removeprefix(name + CLAIMS) for claim in claims]
    for item in items:
        item_name = item.key.removeprefix(name + ITEMS)
        if item_name not in claimed and (not claims.more or item_name < claimed[-1]):
            return item_name
    found, _ = await list_items(client, name, "waiting", b"", 1, estimates=True)
    return found[0].entry.key.removeprefix(name + ITEMS) if found else b""


async def _count_clients(client: RecipeClient, names: Sequence[bytes]) -> dict[bytes, int] | None:
    if not names:
        return {}
    try:
        return await waited_queues(client, min(names), max(names) + b"\0")
    except Unsupported:
        return None
