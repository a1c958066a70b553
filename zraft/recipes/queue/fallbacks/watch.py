"""Stands in for `hints` with nodes up to 0.6.0, by counting and watching keys. Every job wakes every client."""

from __future__ import annotations

from collections.abc import Iterable
from contextlib import suppress
from itertools import groupby
from math import inf

from zraft.client import txn
from zraft.client.values import Change
from zraft.client.waiting import finish
from zraft.errors import Compacted
from zraft.protocol.codec import prefix_end
from zraft.recipes.adapters import RecipeClient
from zraft.recipes.queue.layout import Layout
from zraft.recipes.waiting import Deadline

WATCH_SECONDS = 5.0
VERIFY_SECONDS = 60.0
"""How long a waiting client trusts the counts. The claim of a job that an operator has deleted hides another one."""


class QueueWatch:
    def __init__(self, client: RecipeClient, layout: Layout) -> None:
        self._client = client
        self._items = layout.items
        self._claims = layout.claims
        self._verify_at = -inf

    async def count_available(self, deadline: Deadline) -> int:
        count, _ = await self._estimate(must_verify=deadline.expired)
        return count

    async def wait_for_items(self, deadline: Deadline) -> int:
        count, revision = await self._estimate(must_verify=False)
        if count:
            return count
        turn = Deadline(min(deadline.remaining, WATCH_SECONDS))
        keys = txn.between(self._claims, prefix_end(self._items))
        watch = await self._client.watch(keys, since=revision, keys_only=True)
        try:
            with suppress(Compacted), deadline.interruptible(lambda: finish(watch.close())):
                while not count and not turn.expired:
                    batch = await watch.next_batch(turn.remaining)
                    count = 0 if batch is None else self._count_freed(batch.changes)
        finally:
            await watch.close()
        return count

    async def _estimate(self, must_verify: bool) -> tuple[int, int]:
        """Return how many claims to try, and the revision of the counts."""
        result = await self._client.txn([], [txn.range(prefix, limit=0) for prefix in (self._items, self._claims)])
        items, claims = result.results
        count = max(0, items.total - claims.total)
        now = self._client.waiting.now()
        if items.total and not count and (must_verify or now >= self._verify_at):
            self._verify_at = now + VERIFY_SECONDS
            count = 1
        return count, result.revision

    def _count_freed(self, changes: Iterable[Change]) -> int:
        """Count the jobs that these changes make available and do not take away again."""
        available: dict[bytes, bool] = {}
        for _, of_revision in groupby(changes, key=lambda change: change.revision):
            freed: dict[bytes, bool] = {}
            for change in of_revision:
                is_claim = change.key.startswith(self._claims)
                if is_claim or change.key.startswith(self._items):
                    name = change.key.removeprefix(self._claims if is_claim else self._items)
                    # Adding a job or deleting a claim frees it, unless the same revision claims or deletes it.
                    freed[name] = freed.get(name, True) and (change.value is None) == is_claim
            available.update(freed)
        return sum(available.values())
