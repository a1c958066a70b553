"""A claimed item, and the ways to end its claim."""

from __future__ import annotations

import logging
import os
import re
from collections.abc import Awaitable, Callable
from contextlib import suppress
from typing import Protocol

from zraft.client.adapters import abandon, full_key
from zraft.client.durations import Duration, to_seconds
from zraft.client.txn import Comparison, Held, Operation, delete, key, put, txn
from zraft.client.waiting import finish
from zraft.errors import OutcomeUnknown, QuotaExceeded, Unavailable, ZraftError
from zraft.protocol.key_layout import ITEMS
from zraft.protocol.limits import MAX_TTL_MS
from zraft.recipes.adapters import sync_method
from zraft.recipes.queue.admin import DEAD, deliveries, id_text
from zraft.recipes.queue.claimer import Claim, Claimer

log = logging.getLogger("zraft.recipes.queue")

MAX_TTL = MAX_TTL_MS / 1000


class _Source(Protocol):
    """What an item needs of the queue that it was taken from."""

    _name: bytes

    def _new_name(self) -> bytes: ...
    def _is_exhausted(self, attempts: int) -> bool: ...
    def _delay_after(self, attempts: int) -> float: ...
    async def _schedule(
        self, value: bytes, delay: float, attempts: int, commit: Callable[[list[Operation]], Awaitable[bool]]
    ) -> bool: ...


class _Item:
    def __init__(self, queue: _Source, claimer: Claimer, claim: Claim) -> None:
        self._queue = queue
        self._claimer = claimer
        self._is_withdrawn = False
        self._claim: Claim | None = claim  # dropped when it ends, or this would keep a later item's lease alive
        self._fence = full_key(claim.lease, claim.key)
        self._entry = claim.entry
        self._pid = os.getpid()
        self.id = id_text(claim.entry.key.removeprefix(queue._name + ITEMS))
        self.attempts = deliveries(claim.entry) + 1
        self.token = claim.token
        self.value = claim.entry.value

    @property
    def held(self) -> Comparison:
        """A comparison for transactions that is true while this worker holds the item. `fence=item` uses it."""
        # Revisions can repeat in a cluster that has replaced this one, so a lost claim must never match again.
        return Held(
            self._fence.create_revision == (-1 if self._claim is None or self.lost else self.token), lambda: self.lost
        )

    @property
    def lost(self) -> bool:
        """Whether the claim expired, was deleted or outlasted a `stop`, so that another worker may have the item."""
        return self._is_withdrawn if (claim := self._claim) is None else claim.lease.lost

    @property
    def _label(self) -> str:
        return f"job {self.id} of queue {self._queue._name.decode(errors='replace')!r}"

    async def _done(self) -> bool:
        """Acknowledge the item, which removes it from the queue.

        Returns:
            Whether this worker still held the item. If not, nothing changes.

        Raises:
            Unavailable, OutcomeUnknown: The request timed out. It is safe to call this again.
        """
        return await self._release([delete(self._entry.key)])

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
        queue = self._queue
        seconds = None if delay is None else to_seconds(delay, "delay", maximum=MAX_TTL)
        if queue._is_exhausted(self.attempts):
            dead_key = queue._name + DEAD + ITEMS + queue._new_name()
            if moved := await self._move([put(dead_key, self._entry.value)]):
                log.warning("moved a queue item to %r after %d attempts", dead_key, self.attempts)
            return moved
        if seconds is None:
            seconds = queue._delay_after(self.attempts)
        if self.attempts == 1 and not seconds:
            return await self._release([])
        try:
            return await queue._schedule(self._entry.value, seconds, self.attempts, self._move)
        except QuotaExceeded:  # a delay needs space, and without one the queue can still drain
            return await queue._schedule(self._entry.value, 0.0, self.attempts, self._move)

    async def _move(self, insert: list[Operation]) -> bool:
        return await self._release(self._replacement(insert))

    def _replacement(self, insert: list[Operation]) -> list[Operation]:
        # The comparison keeps an item that an operator has deleted from coming back.
        item_key = self._entry.key
        return [txn([key(item_key).version > 0], then=[delete(item_key), *insert])]

    def _withdraw(self) -> Claim | None:
        """Mark the item as lost, so that its holder can no longer settle it, and return its claim for `_put_back`."""
        self._is_withdrawn = True
        claim, self._claim = self._claim, None
        return claim

    async def _put_back(self, claim: Claim | None) -> None:
        """Undo this delivery. If the request fails, the claim expires."""
        if claim is None:
            return
        # A version cannot decrease, so the item needs a new key. The old due time keeps its position.
        items = self._queue._name + ITEMS
        name = self._queue._new_name()
        if due := re.match(rb"[0-9a-f]{16}-", self._entry.key.removeprefix(items)):
            name = due[0] + name[due.end() :]
        if self.attempts > 1:
            name += b"+%d" % (self.attempts - 1)
        try:
            await self._claimer.release(claim, self._replacement([put(items + name, self._entry.value)]))
        except ZraftError as error:
            abandon(claim.lease)
            log.warning("%s could not be put back, so this attempt may count: %s", self._label, error)

    def _warn_of_loss(self) -> None:
        log.warning(
            "%s finished after its claim was lost, so it was not acknowledged and may run again; likely causes: "
            "a blocked event loop, a call that held the GIL, or an outage, for longer than the queue's ttl",
            self._label,
        )

    async def _release(self, operations: list[Operation]) -> bool:
        if (claim := self._claim) is None:
            return False
        if was_held := await self._claimer.release(claim, operations):
            self._claim = None
        elif self._claim is not None:
            abandon(claim.lease)
        return was_held

    async def _exit(self, error_type: type[BaseException] | None) -> None:
        if error_type is not None and self._pid != os.getpid():
            return  # a forked child is unwinding, while its parent still works on the item
        try:
            if self._claim is None:
                return
            if error_type is None:
                # The claim may have survived, but the job may have stopped early on `lost` or a failed fence.
                if (self.lost and self._pid == os.getpid()) or not await self._done():
                    self._warn_of_loss()
            elif issubclass(error_type, Exception):
                with suppress(Unavailable, OutcomeUnknown):  # the caller's exception matters more
                    await self._give_back()
        finally:
            if self._claim is not None:  # nobody can settle the item after the block, so let other workers have it
                await self._claimer.revoke([self._claim.lease])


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
