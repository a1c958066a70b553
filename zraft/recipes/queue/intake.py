"""Turns claims into deliveries, for `take` and for `work`."""

from __future__ import annotations

from functools import partial

from zraft.recipes.adapters import RecipeClient
from zraft.recipes.queue.claimer import Claim, Claimer
from zraft.recipes.queue.delivery import Delivery
from zraft.recipes.queue.layout import Layout
from zraft.recipes.queue.retries import RetryPolicy
from zraft.recipes.queue.search import Search
from zraft.recipes.waiting import Deadline, retrying

MAX_DELIVERIES_IN_PLACE = 3
"""An item that crashes its workers is never given back, so the next worker moves it after this many deliveries."""


class Intake:
    """Takes jobs with leases of its own, so that `close` ends only the claims of this object."""

    def __init__(self, client: RecipeClient, layout: Layout, policy: RetryPolicy, search: Search, ttl: float) -> None:
        self.client = client
        self.layout = layout
        self._policy = policy
        self._search = search
        self._claimer = Claimer(client, layout, ttl)

    async def take(self, deadline: Deadline) -> Delivery | None:
        """Wait for a job, through any outage. Return None at the deadline, or raise `Closed` if it is interrupted."""
        delivery = await retrying(self.client, deadline, partial(self._take, deadline))
        if deadline.is_interrupted:
            if delivery is not None:
                await delivery.put_back()
            deadline.raise_if_interrupted()
        return delivery

    async def _take(self, deadline: Deadline) -> Delivery | None:
        while claim := await self._search.take(self._claimer, deadline):
            delivery = await self.accept(claim)
            if delivery is not None:
                return delivery
        return None

    async def accept(self, claim: Claim) -> Delivery | None:
        """Return the delivery of a claimed job, unless it has been abandoned too often to run now."""
        delivery = Delivery(self.layout, self._policy, self._claimer, claim)
        if not self._policy.is_exhausted(delivery.attempts - 1) and claim.entry.version <= MAX_DELIVERIES_IN_PLACE:
            return delivery
        delivery.attempts -= 1  # fail it on behalf of the worker that abandoned it
        try:
            await delivery.fail()
        finally:
            await delivery.give_up()
        return None

    async def count_items(self) -> int:
        return (await self.client.range(self.layout.items, keys_only=True, limit=1)).total

    async def close(self) -> None:
        await self._claimer.revoke_all()
