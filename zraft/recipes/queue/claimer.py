"""The transactions that begin and end claims, and the leases that claims belong to."""

from __future__ import annotations

from collections.abc import Callable, Iterable
from contextlib import suppress
from typing import NamedTuple
from weakref import WeakKeyDictionary

from zraft.client import txn
from zraft.client.adapters import AnyLease, abandon_when_dropped, guard_soon, revoke, unguard
from zraft.client.leases import REVOKE_SECONDS
from zraft.client.values import KeyValue
from zraft.errors import InvalidRequest, LeaseNotFound, QuotaExceeded, ZraftError
from zraft.protocol.key_layout import CLAIMS, ITEMS
from zraft.protocol.levels import LEVEL_5
from zraft.protocol.rejections import Reason, reason_of
from zraft.recipes.adapters import RecipeClient
from zraft.recipes.queue.line import Line
from zraft.recipes.waiting import Deadline


class Claim(NamedTuple):
    """A claim with this `key`, created at the revision `token`. `entry` is the item as it was before."""

    lease: AnyLease
    key: bytes
    token: int
    entry: KeyValue


class Miss(NamedTuple):
    """An attempt that got no item. If it showed that none was available, `empty_at` is the revision."""

    empty_at: int | None = None


class Claimer:
    """Claims items of the queue `name`.

    Each claim has its own lease, so that one with an unknown outcome can be revoked without affecting the others. When
    a claim has ended, its lease is a *spare* for the next one.
    """

    def __init__(self, client: RecipeClient, name: bytes, ttl: float, line: Line) -> None:
        self._client = client
        self._name = name
        self._items = name + ITEMS
        self._claims = name + CLAIMS
        self._ttl = ttl
        self._line = line
        self._leases: WeakKeyDictionary[AnyLease, None] = WeakKeyDictionary()  # ordered, so that simulations repeat
        self._spares: list[AnyLease] = []

    @property
    def cluster_chooses(self) -> bool:
        """Whether `claim_oldest` is worth trying."""
        return self._client.level.may_have(LEVEL_5)

    @property
    def has_spare_lease(self) -> bool:
        return bool(self._spares)

    async def claim_oldest(self) -> Claim | Miss:
        """Let the cluster choose the item. Below feature level 5 this misses, and clears `cluster_chooses`."""
        return await self._claim([], lambda lease, place: [txn.claim(self._name, lease.id, place)])

    async def claim_named(self, name: bytes) -> Claim | Miss:
        """Claim this item, unless it is gone or another worker was faster."""
        item_key = self._items + name
        claim_key = self._claims + name

        def writes(lease: AnyLease, place: bytes | None) -> list[txn.Operation]:
            departure = [] if place is None else [txn.delete(place)]
            return [*departure, txn.put(claim_key, b"", lease=lease), _count_delivery(item_key)]

        return await self._claim([txn.key(claim_key).version == 0, txn.key(item_key).version > 0], writes)

    async def _claim(
        self, compare: list[txn.Comparison], writes: Callable[[AnyLease, bytes | None], list[txn.Operation]]
    ) -> Claim | Miss:
        """`writes` gets a lease and the client's place in the line. Its last operation returns the item."""
        lease = self._spare_lease() or await self._new_lease()
        place = self._line.key
        try:
            result = await self._client.txn(compare, writes(lease, place))
        except LeaseNotFound:
            return Miss()
        except BaseException as error:
            if isinstance(error, InvalidRequest) and reason_of(error) is Reason.NO_CLAIM:
                self._client.level.note_below(LEVEL_5)
                self._spares.append(lease)
                return Miss()
            await self.revoke([lease])  # the claim may have been applied, or may still be
            raise
        return self._outcome(lease, place, result)

    async def acknowledge_and_claim(self, claim: Claim) -> Claim | Miss | None:
        """Delete a claimed item and claim the oldest one with the same lease. Return None if `claim` was lost.

        After an error, the caller must release `claim` or else revoke its lease, which may hold the next claim.
        """
        place = self._line.key
        try:
            result = await self._end(claim, [txn.delete(claim.entry.key)], txn.claim(self._name, claim.lease.id, place))
        except InvalidRequest as error:
            if reason_of(error) is Reason.NO_CLAIM:
                self._client.level.note_below(LEVEL_5)
            raise
        return self._outcome(claim.lease, place, result) if result.succeeded else None

    def _outcome(self, lease: AnyLease, place: bytes | None, result: txn.TxnResult) -> Claim | Miss:
        if not result.succeeded or (entry := result.results[-1]) is None:
            self._spares.append(lease)
            return Miss(result.revision if result.succeeded else None)
        self._line.on_claimed(place)
        claim_key = self._claims + entry.key.removeprefix(self._items)
        guard_soon(lease, claim_key, result.revision)
        return Claim(lease, claim_key, result.revision, entry)

    async def release(self, claim: Claim, operations: list[txn.Operation]) -> bool:
        """End a claim together with these operations, and return whether it still existed."""
        result = await self._end(claim, operations)
        if result.succeeded:
            self._spares.append(claim.lease)
        return result.succeeded

    async def _end(self, claim: Claim, operations: list[txn.Operation], *last: txn.Operation) -> txn.TxnResult:
        unguard(claim.lease)  # deleting the claim must not cost the lease, which the next item reuses
        stored = txn.key(claim.key)
        # Not `Item.held`: after an outage the claim may have survived although its lease counts as lost here.
        is_ours = [stored.create_revision == claim.token, stored.lease == claim.lease.id]
        return await self._client.txn(is_ours, [*operations, txn.delete(stored), *last])

    async def revoke(self, leases: Iterable[AnyLease]) -> None:
        deadline = Deadline(REVOKE_SECONDS)
        for lease in leases:
            with suppress(ZraftError):  # it is no longer renewed, so it will expire
                await revoke(lease, deadline.remaining)

    async def revoke_all(self) -> None:
        leases = list(self._leases)
        self._spares.clear()
        await self.revoke(leases)

    def _spare_lease(self) -> AnyLease | None:
        while True:
            try:
                lease = self._spares.pop()
            except IndexError:  # checking first would race with other threads
                return None
            if not lease.lost:
                return lease

    async def _new_lease(self) -> AnyLease:
        try:
            lease = await self._client.lease(self._ttl)
        except QuotaExceeded:  # the places of idle workers may hold the last leases, and then nobody could claim
            await self._line.leave()
            lease = await self._client.lease(self._ttl)
        abandon_when_dropped(lease)  # a garbage-collected item returns to the queue
        self._leases[lease] = None
        return lease


def _count_delivery(item_key: bytes) -> txn.Operation:
    """Increment the key's version without changing its value. The result is the previous entry."""
    return txn.put(item_key, None, lease=None, previous=True)
