"""`Item` and `AsyncItem`: what the holder of a job sees of its `Delivery`."""

from __future__ import annotations

from contextlib import suppress

from zraft.client.durations import Duration, to_seconds
from zraft.client.txn import Comparison
from zraft.client.waiting import finish
from zraft.errors import OutcomeUnknown, Unavailable
from zraft.recipes.adapters import sync_method
from zraft.recipes.queue.delivery import Delivery
from zraft.recipes.queue.layout import MAX_DELAY


class _Item:
    def __init__(self, delivery: Delivery) -> None:
        self._delivery = delivery
        self.id = delivery.id
        self.attempts = delivery.attempts
        self.token = delivery.token
        self.value = delivery.entry.value

    @property
    def held(self) -> Comparison:
        """A comparison for transactions that is true while this worker holds the item. `fence=item` uses it."""
        return self._delivery.held

    @property
    def lost(self) -> bool:
        """Whether the claim expired, was deleted or outlasted a `stop`, so that another worker may have the item."""
        return self._delivery.is_lost

    async def _done(self) -> bool:
        """Acknowledge the item, which removes it from the queue.

        Returns:
            Whether this worker still held the item. If not, nothing changes.

        Raises:
            Unavailable, OutcomeUnknown: The request timed out. It is safe to call this again.
        """
        return await self._delivery.acknowledge()

    async def _give_back(self, *, delay: Duration | None = None) -> bool:
        """End this attempt as failed: schedule a retry or, after `max_attempts`, move the item to `dead_letters`.

        Args:
            delay: The time until the retry. Defaults to the queue's `retry_delay`.

        Returns:
            Whether this worker still held the item. If not, nothing changes.

        Raises:
            InvalidRequest: `delay` is not a valid duration.
            Unavailable, OutcomeUnknown: The request timed out. It is safe to call this again.
        """
        return await self._delivery.fail(None if delay is None else to_seconds(delay, "delay", maximum=MAX_DELAY))

    async def _exit(self, error_type: type[BaseException] | None) -> None:
        delivery = self._delivery
        if not delivery.has_claim or (error_type is not None and delivery.is_inherited):
            return  # a forked child may be unwinding, while its parent still works on the item
        try:
            if error_type is None:
                # The claim may have survived, but the job may have stopped early on `lost` or a failed fence.
                if (self.lost and not delivery.is_inherited) or not await self._done():
                    delivery.warn_of_loss()
            elif issubclass(error_type, Exception):
                with suppress(Unavailable, OutcomeUnknown):  # the caller's exception matters more
                    await delivery.fail()
        finally:
            await delivery.give_up()


class Item(_Item):
    """A claimed job. As a context manager it calls `done` on success and `give_back` after an exception.

    Attributes:
        id: The job's id, as returned by `Queue.put`. A retry or a requeue may change it.
        value: The payload.
        attempts: How often the item has been delivered, including this time.
        token: A fencing token, which increases with each delivery.
    """

    done = sync_method(_Item._done)
    give_back = sync_method(_Item._give_back)

    def __enter__(self) -> Item:
        return self

    def __exit__(self, kind: type[BaseException] | None, *_: object) -> None:
        finish(self._exit(kind))


class AsyncItem(_Item):
    """`Item` for `AsyncClient`."""

    done = _Item._done
    give_back = _Item._give_back

    async def __aenter__(self) -> AsyncItem:
        return self

    async def __aexit__(self, kind: type[BaseException] | None, *_: object) -> None:
        await self._exit(kind)
