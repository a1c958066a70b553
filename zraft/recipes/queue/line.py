"""The line in which the idle clients of a queue wait, so that a new item does not wake them all.

Each client has a leased key under `NAME/.idle/`, its *place*, which it deletes when it claims an item. Only the first
two, the *lookouts*, watch the queue. The others sleep: they watch their own place and the two ahead of it, and so learn
when they become lookouts. Deleting a place wakes its owner, who looks at the queue and lines up again.

The line only saves work. Any worker may claim any item, and one that gets no place watches the queue instead. Nobody
relies on a lookout being alive either: sleepers check now and then whether an item is unclaimed.
"""

from __future__ import annotations

import random
from contextlib import suppress
from math import inf
from typing import NamedTuple

from zraft.client import txn
from zraft.client.adapters import AnyLease, abandon, abandon_when_dropped, clean_up, revoke
from zraft.client.leases import REVOKE_SECONDS
from zraft.client.requests import delete_key
from zraft.client.waiting import finish
from zraft.errors import Compacted, InvalidRequest, LeaseNotFound, ZraftError
from zraft.protocol.codec import prefix_end
from zraft.recipes.adapters import RecipeClient
from zraft.recipes.waiting import Deadline

LOOKOUTS = 2
"""With a second one, a dead or frozen lookout hardly delays an item."""

PLACE_TTL = 30.0
"""Long, so that renewals are rare. Finding dead clients does not depend on it."""

WATCH_SECONDS = 1.0
"""How long a client may start watching the queue before it asks the line again."""

NO_PLACE_SECONDS = 60.0
"""The same, after the cluster has rejected its place."""

MIN_CHECK_SECONDS, MAX_CHECK_SECONDS = 0.75, 8.0
"""The range of the average time between a sleeper's checks."""

STUCK_SECONDS = 0.25
"""The time between checks while the line is *stuck*: it does not advance although items are unclaimed."""


class _Place(NamedTuple):
    """A client's place, as read at `revision`."""

    key: bytes
    revision: int
    ahead: int
    behind: int
    watched_from: bytes  # the place that is `LOOKOUTS` ahead
    unclaimed: int  # too low while an item that an operator has deleted still has a claim, so lookouts do not use it

    @property
    def has_turn(self) -> bool:
        return self.ahead < max(LOOKOUTS, self.unclaimed)


class Line:
    """One client's part in the line of the queue `name`, whose keys have the prefixes `items` and `claims`."""

    def __init__(self, client: RecipeClient, name: bytes, items: bytes, claims: bytes) -> None:
        self._client = client
        self._now = client.waiting.now
        self._prefix = name + b"/.idle/"
        self._counts = [txn.range(items, limit=0), txn.range(claims, limit=0)]
        self._lease: AnyLease | None = None
        self._place: _Place | None = None
        self._last_key = b""  # of the latest join, even if its outcome is unknown
        self._watch_until = -inf
        self._stuck_checks = 0
        self._has_given_up = False

    @property
    def may_watch(self) -> bool:
        """Whether the client should watch the queue instead of calling `wait`."""
        return self._now() < self._watch_until

    @property
    def key(self) -> bytes | None:
        """The client's place, which the transaction that claims an item must delete."""
        return None if (place := self._place) is None else place.key

    def on_claimed(self, deleted: bytes | None) -> None:
        """Take note of a claim, which deleted this `key`. Another thread may have joined again since.

        A client that is back soon watches without a place. Short jobs then do not move the line, which is costly.
        """
        if deleted is not None and deleted == self.key:
            self._place = None
        self._watch_until = max(self._watch_until, self._now() + WATCH_SECONDS)

    def on_missed(self) -> None:
        """Take note that another client was faster. Each item thus ends about as many extra watches as it starts."""
        if self._place is None and self._watch_until <= self._now() + WATCH_SECONDS:  # unless it can have no place
            self._watch_until = -inf

    async def on_timeout(self) -> None:
        """Keep the place only for a caller that waits in a loop, who would otherwise pay three writes per round."""
        if not self._has_given_up:
            self._has_given_up = True
            await self.leave()

    def on_interrupted(self) -> None:
        """Like `on_timeout`, for a cancellation or an error: `asyncio.wait_for` is also called in loops."""
        if not self._has_given_up or self._place is None:  # an interrupted join may have left a key behind
            self._has_given_up = True
            self._abandon()

    async def leave(self) -> None:
        if (lease := self._forget()) is not None:
            with suppress(ZraftError):  # it is no longer renewed, so it will expire
                await revoke(lease, REVOKE_SECONDS)

    def _abandon(self) -> None:
        """Leave in the background, which delays neither a cancellation nor the error of an outage."""
        if (lease := self._forget()) is not None:
            abandon(lease)
            clean_up(lease, delete_key(self._last_key))

    def _forget(self) -> AnyLease | None:
        """Forget the place, and return its lease if that is still ours."""
        lease, self._lease, self._place = self._lease, None, None
        if lease is None or lease.lost:
            return None
        self._watch_until = -inf
        return lease

    async def wait(self, revision: int, deadline: Deadline) -> bool:
        """Join the line or sleep in it for a few seconds at most, and return whether to look at the queue now.

        `revision` is the latest that the caller has seen. It orders the line without relying on clocks.
        """
        try:
            before = self._place
            if before is None or self._lease is None or self._lease.lost:
                place = await self._join(revision)
            elif before.has_turn:
                place = await self._read(before.key)
            else:
                return await self._sleep(before, deadline)
            return await self._take_turn(place)
        except LeaseNotFound:  # it was revoked since its last renewal
            self._abandon()
            return False
        except InvalidRequest:  # the store is full, or the credentials do not cover the line
            await self.leave()
            self._watch_until = self._now() + NO_PLACE_SECONDS
            return True

    async def _join(self, revision: int) -> _Place | None:
        lease, self._place = self._lease, None
        if lease is None or lease.lost:
            lease = await self._client.lease(PLACE_TTL)
            abandon_when_dropped(lease)
        key = b"%s%016x-%x" % (self._prefix, revision, lease.id)
        self._last_key, self._lease, self._stuck_checks = key, lease, 0
        return await self._read(key, txn.put(key, b"", lease=lease))

    async def _read(self, key: bytes, *writes: txn.Operation) -> _Place | None:
        """Read the place, after these writes. Return None if it has been deleted."""
        up_to_own = txn.range(txn.between(self._prefix, key + b"\0"), limit=LOOKOUTS + 1, descending=True)
        result = await self._client.txn([], [*writes, up_to_own, txn.range(self._prefix, limit=0), *self._counts])
        *_, nearest, everyone, items, claims = result.results
        place, unclaimed = None, items.total - claims.total
        if nearest and nearest[0].key == key:
            ahead, behind = nearest.total - 1, everyone.total - nearest.total
            place = _Place(key, result.revision, ahead, behind, nearest[-1].key, unclaimed)
        self._place = place
        return place

    async def _take_turn(self, place: _Place | None) -> bool:
        """Return whether to look at the queue. If so, wake others for a backlog."""
        if place is None:
            return True
        if place.ahead < LOOKOUTS:
            self._watch_until = self._now() + WATCH_SECONDS
        if place.has_turn and place.behind and place.unclaimed > LOOKOUTS:
            # Only for half, because the next client in line does the same before those have claimed their items.
            await self._wake(place.key + b"\0", prefix_end(self._prefix), place.unclaimed // 2)
        return place.has_turn

    async def _sleep(self, before: _Place, deadline: Deadline) -> bool:
        keys = txn.between(before.watched_from, before.key + b"\0")
        watch = await self._client.watch(keys, since=before.revision, keys_only=True, puts=False)
        try:
            with suppress(Compacted), deadline.interruptible(lambda: finish(watch.close())):
                await watch.next(min(self._check_seconds(before), deadline.remaining))
        finally:
            await watch.close()
        place = await self._read(before.key)
        if place is not None and place.unclaimed > 0 and deadline.expired:
            return True  # `take` must not return None while an item is unclaimed
        if place is None or place.unclaimed <= 0 or place.ahead < before.ahead:
            self._stuck_checks = 0
        else:
            self._stuck_checks += 1
            if before.unclaimed > 0:
                # Those in front may only be slow, and waking many would slow them further. So begin with a few.
                count = min(LOOKOUTS * 4 ** (self._stuck_checks - 1), place.ahead)
                await self._wake(self._prefix, place.key, count)
                place = await self._read(place.key)
        return await self._take_turn(place)

    def _check_seconds(self, place: _Place) -> float:
        """Return the time until the next check.

        Most checks come from the ends of the line, so that their total grows slowly with its length. Those at the back
        are the likeliest to be alive: after a restart of all workers, every other place is dead.
        """
        if self._stuck_checks:
            return STUCK_SECONDS
        distance = min(place.ahead - LOOKOUTS, place.behind, 10)  # the limit only prevents an overflow
        return min(MIN_CHECK_SECONDS * 2.0**distance, MAX_CHECK_SECONDS) * random.uniform(0.5, 1.5)

    async def _wake(self, start: bytes, end: bytes | None, count: int) -> None:
        """Delete the first `count` places of a range."""
        if places := await self._client.range(txn.between(start, end), limit=count, keys_only=True):
            await self._client.txn([], [txn.delete(txn.between(start, places[-1].key + b"\0"))])
