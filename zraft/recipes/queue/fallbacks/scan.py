"""Claims jobs below feature level 5, where the cluster cannot choose one: read the oldest names, and claim one."""

from __future__ import annotations

import random
from collections.abc import Awaitable, Callable
from functools import partial
from typing import TypeVar

from zraft.client import txn
from zraft.client.adapters import AnyLease
from zraft.client.contention import Turn
from zraft.protocol.codec import prefix_end
from zraft.recipes.adapters import RecipeClient
from zraft.recipes.queue.layout import Layout, is_due

T = TypeVar("T")
Attempt = Callable[[list[txn.Comparison], Callable[[AnyLease], list[txn.Operation]]], Awaitable[T | None]]

FIRST_PAGE_KEYS = 16
MAX_PAGE_BYTES = 1024 * 1024
MAX_SPREAD = 128


class Scan:
    """Clients that all chose the oldest job would mostly lose it. So each loss widens the choice, its *spread*."""

    def __init__(self, client: RecipeClient, layout: Layout) -> None:
        self._client = client
        self._items = layout.items
        self._claims = layout.claims
        self._spread = 1

    async def claim(self, attempt: Attempt[T]) -> T | None:
        """Pass `attempt` the claims of available jobs, until one succeeds or none is left."""
        with Turn(self._client.turns) as turn:
            await turn.wait(("scan", self._items))
            while names := await self._find_available():
                name = random.choice(names[: self._spread])
                is_available = [txn.key(self._claims + name).version == 0, txn.key(self._items + name).version > 0]
                claim = await attempt(is_available, partial(self._claim_named, name))
                if claim is not None:
                    self._spread = max(1, self._spread * 3 // 4)
                    return claim
                self._spread = min(4 * self._spread, MAX_SPREAD)
            self._spread = 1
        return None

    def _claim_named(self, name: bytes, lease: AnyLease) -> list[txn.Operation]:
        return [txn.put(self._claims + name, b"", lease=lease), _count_delivery(self._items + name)]

    async def _find_available(self) -> list[bytes]:
        """Return the oldest available jobs, reading pages only until there is one."""
        start = b""
        limit = FIRST_PAGE_KEYS + self._spread
        while True:
            spans = [txn.between(prefix + start, prefix_end(prefix)) for prefix in (self._items, self._claims)]
            result = await self._client.txn([], [txn.range(span, limit=limit, keys_only=True) for span in spans])
            items, claims = result.results
            names = [entry.key.removeprefix(self._items) for entry in items]
            claimed = {entry.key.removeprefix(self._claims) for entry in claims}
            ends = [max(each) for each, page in ((names, items), (claimed, claims)) if page.more]
            last = min(ends, default=None)  # both pages are complete up to this name
            available = [name for name in names if name not in claimed and (last is None or name <= last)]
            if available or last is None:
                return available
            # The counts alone do not show that the rest is delayed, because a deleted job can leave its claim behind.
            if items.total <= claims.total and not is_due(last):
                return []
            start = last + b"\0"
            limit = min(4 * limit, MAX_PAGE_BYTES // (len(self._client.prefix + self._claims) + 128))


def _count_delivery(item_key: bytes) -> txn.Operation:
    """Increment the key's version without changing its value. The result is the previous entry."""
    return txn.put(item_key, None, lease=None, previous=True)
