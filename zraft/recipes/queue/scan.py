"""Finds available items, which are those without a claim, by reading keys or changes. Nothing here writes."""

from __future__ import annotations

from collections.abc import Iterable
from itertools import groupby
from typing import NamedTuple

from zraft.client import txn
from zraft.client.values import Change
from zraft.protocol.codec import prefix_end
from zraft.recipes.adapters import RecipeClient

FIRST_PAGE_KEYS = 16
MAX_PAGE_BYTES = 1024 * 1024


class Page(NamedTuple):
    """A part of a queue, as read at `revision`."""

    revision: int
    available: list[bytes]
    surplus: int  # items minus claims, from this page to the end of the queue
    next_start: bytes | None


class Scanner:
    """Reads the queue whose keys have the prefixes `items` and `claims`."""

    def __init__(self, client: RecipeClient, items: bytes, claims: bytes) -> None:
        self._client = client
        self._items = items
        self._claims = claims

    async def read_page(self, start: bytes = b"", limit: int = FIRST_PAGE_KEYS) -> Page:
        spans = [txn.between(prefix + start, prefix_end(prefix)) for prefix in (self._items, self._claims)]
        result = await self._client.txn([], [txn.range(span, limit=limit, keys_only=True) for span in spans])
        items, claims = result.results
        names = [entry.key.removeprefix(self._items) for entry in items]
        claimed = {entry.key.removeprefix(self._claims) for entry in claims}
        next_start = names[-1] + b"\0" if items.more else None
        if names and claims.more and (last_claim := max(claimed)) < names[-1]:  # claims of deleted items took up room
            names = [name for name in names if name <= last_claim]
            next_start = last_claim + b"\0"
        available = [name for name in names if name not in claimed]
        return Page(result.revision, available, items.total - claims.total, next_start)

    async def find_available(self, page: Page) -> list[bytes]:
        """Return the oldest available items, reading on from `page` only until there is one."""
        limit = FIRST_PAGE_KEYS
        while not page.available and page.next_start is not None:
            limit = min(4 * limit, MAX_PAGE_BYTES // (len(self._client.prefix + self._claims) + 128))
            page = await self.read_page(page.next_start, limit)
        return page.available

    def count_available(self, changes: Iterable[Change]) -> int:
        """Count the items that these changes make available and do not take away again."""
        available: dict[bytes, bool] = {}
        for _, of_revision in groupby(changes, key=lambda change: change.revision):
            freed: dict[bytes, bool] = {}
            for change in of_revision:
                is_claim = change.key.startswith(self._claims)
                if is_claim or change.key.startswith(self._items):
                    name = change.key.removeprefix(self._claims if is_claim else self._items)
                    # Adding an item or deleting a claim frees it, unless the same revision claims or deletes it.
                    freed[name] = freed.get(name, True) and (change.value is None) == is_claim
            available.update(freed)
        return sum(available.values())
