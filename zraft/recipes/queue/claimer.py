"""The transactions that begin and end claims, and the leases that claims belong to."""

from __future__ import annotations

from collections.abc import Callable, Iterable, Sequence
from contextlib import suppress
from functools import partial
from math import inf
from typing import Any, NamedTuple, cast
from weakref import WeakKeyDictionary

from zraft.client import leases as client_leases
from zraft.client import txn
from zraft.client.adapters import AnyLease, abandon_after, abandon_when_dropped, guard_soon, resume, revoke, unguard
from zraft.client.cluster_level import shows_below
from zraft.client.long_poll import long_poll
from zraft.client.namespace import full_request
from zraft.client.operations import OPERATIONS
from zraft.client.requests import Request
from zraft.client.values import KeyValue
from zraft.errors import LeaseNotFound, ZraftError
from zraft.protocol.key_layout import claim_of
from zraft.protocol.levels import LEVEL_5
from zraft.recipes.adapters import RecipeClient
from zraft.recipes.queue.fallbacks.scan import Scan
from zraft.recipes.queue.layout import Layout
from zraft.recipes.waiting import Deadline, patient_timeout


class Claim(NamedTuple):
    """A claim with this `key`, created at the revision `token`. `entry` is the job as it was before."""

    lease: AnyLease
    key: bytes
    token: int
    entry: KeyValue


class Release(NamedTuple):
    """Whether a claim still existed, the results of the operations, and the claim that its lease holds now, if any."""

    was_held: bool
    results: Sequence[Any] = ()
    following: Claim | None = None


class Claimer:
    """Claims jobs of one queue.

    Each claim has its own lease, so that one with an unknown outcome can be revoked without affecting the others. When
    a claim has ended, its lease is a *spare* for the next one. A spare is renewed for only one more `ttl`, so an idle
    worker writes nothing.

    A claim that is given up may have been applied, which uses up an attempt. So it waits for its response through an
    outage or a slow transfer, until the caller's deadline or `close`.
    """

    def __init__(self, client: RecipeClient, layout: Layout, ttl: float) -> None:
        self._client = client
        self._name = layout.name
        self._ttl = ttl
        self._scan = Scan(client, layout)
        self._leases: WeakKeyDictionary[AnyLease, None] = WeakKeyDictionary()  # ordered, so that simulations repeat
        self._spares: list[AnyLease] = []
        self._until_closed = Deadline()

    @property
    def has_spare_lease(self) -> bool:
        return any(not lease.lost for lease in self._spares[-1:])

    async def claim(self, deadline: Deadline) -> Claim | None:
        """Claim the oldest available job. None means that there was none at some moment during this call."""
        attempt = partial(self._attempt, deadline)
        oldest = partial(attempt, [], lambda lease: [txn.claim(self._name, lease.id)])
        return await self._client.level.choose(LEVEL_5, oldest, partial(self._scan.claim, attempt))

    async def _attempt(
        self, deadline: Deadline, compare: list[txn.Comparison], writes: Callable[[AnyLease], list[txn.Operation]]
    ) -> Claim | None:
        """Send a transaction whose last operation returns the job that it has claimed."""
        client, interruptible = self._client, self._until_closed.interruptible
        while True:
            deadline.raise_if_interrupted()  # an earlier `close` would not end the wait
            lease = self._spare_lease() or await self._new_lease()
            try:
                request = full_request(client.prefix, cast(Request, next(OPERATIONS.txn(compare, writes(lease)))))
                ends_at = client.waiting.now() + patient_timeout(client, deadline)
                return self._outcome(lease, await long_poll(client.root, request, ends_at, interruptible))
            except LeaseNotFound:
                continue
            except BaseException as error:
                if shows_below(error, LEVEL_5):
                    self._add_spare(lease)
                else:
                    await self.revoke([lease])  # the claim may have been applied, or may still be
                raise

    def _outcome(self, lease: AnyLease, result: txn.TxnResult) -> Claim | None:
        entry = result.results[-1] if result.succeeded else None
        if entry is None:
            self._add_spare(lease)
            return None
        claim_key = claim_of(self._name, entry.key)
        guard_soon(lease, claim_key, result.revision)
        return Claim(lease, claim_key, result.revision, entry)

    async def release(self, claim: Claim, operations: list[txn.Operation], timeout: float | None = None) -> Release:
        """End a claim together with these operations."""
        result = await self._end(claim, operations, timeout)
        if result.succeeded:
            self._add_spare(claim.lease)
        return Release(result.succeeded, result.results)

    async def release_and_claim(self, claim: Claim, operations: list[txn.Operation]) -> Release:
        """Like `release`, and claim the oldest job with the same lease if that takes no further request.

        After an error, the caller must release `claim` or else revoke its lease, which may hold the next claim.
        """

        async def in_one_request() -> Release:
            result = await self._end(claim, operations, inf, txn.claim(self._name, claim.lease.id))
            following = self._outcome(claim.lease, result) if result.succeeded else None
            return Release(result.succeeded, result.results, following)

        return await self._client.level.choose(LEVEL_5, in_one_request, partial(self.release, claim, operations))

    async def _end(
        self, claim: Claim, operations: list[txn.Operation], timeout: float | None, *last: txn.Operation
    ) -> txn.TxnResult:
        unguard(claim.lease)  # deleting the claim must not cost the lease, which the next job reuses
        return await self._client.txn(_exists(claim), [*operations, txn.delete(claim.key), *last], timeout=timeout)

    async def write(self, claim: Claim, operations: list[txn.Operation]) -> bool:
        """Execute these operations if the claim still exists, and return whether it does."""
        return (await self._client.txn(_exists(claim), operations)).succeeded

    async def revoke(self, leases: Iterable[AnyLease], seconds: float = inf) -> None:
        deadline = Deadline(min(seconds, client_leases.REVOKE_SECONDS))
        for lease in leases:
            with suppress(ZraftError):  # it is no longer renewed, so it will expire
                await revoke(lease, deadline.remaining)

    async def close(self, seconds: float) -> None:
        """End all claims, including those in flight. Later calls work as before."""
        until_closed, self._until_closed = self._until_closed, Deadline()
        until_closed.interrupt()
        # `keyrefs` is atomic, whereas an iteration fails if another thread adds a lease.
        leases = [lease for each in self._leases.keyrefs() if (lease := each()) is not None]
        self._spares.clear()
        await self.revoke(leases, seconds)

    def _add_spare(self, lease: AnyLease) -> None:
        abandon_after(lease, self._ttl)
        self._spares.append(lease)

    def _spare_lease(self) -> AnyLease | None:
        while True:
            try:
                lease = self._spares.pop()
            except IndexError:  # checking first would race with other threads
                return None
            if resume(lease):
                return lease

    async def _new_lease(self) -> AnyLease:
        lease = await self._client.lease(self._ttl)
        abandon_when_dropped(lease)  # a garbage-collected job returns to the queue
        self._leases[lease] = None
        return lease


def _exists(claim: Claim) -> list[txn.Comparison]:
    """Not `Item.held`: after an outage the claim may have survived although its lease counts as lost here."""
    stored = txn.key(claim.key)
    return [stored.create_revision == claim.token, stored.lease == claim.lease.id]
