"""Lease requests, and the leases that a client renews in the background."""

from __future__ import annotations

import os
from collections.abc import Callable
from enum import Enum
from itertools import repeat
from math import inf
from typing import Any, NamedTuple

from zraft.client.core.link import WATCH_SECONDS, Call, OnDone
from zraft.client.durations import Duration, to_seconds
from zraft.client.requests import Request, command, query, watch
from zraft.client.values import Change, ChangeBatch, KeyValue, key_value
from zraft.errors import InvalidRequest, PermissionDenied, ZraftError
from zraft.protocol.codec import Op, Query, ResultCode
from zraft.protocol.limits import MAX_RESPONSE_BYTES, MAX_TTL_MS, MIN_TTL_MS
from zraft.protocol.query_schema import WatchDetails
from zraft.protocol.txn_schema import Read

RENEWALS = 3
"""How often a lease is renewed per TTL."""

EARLY_FRACTION = 0.05
"""When one lease is renewed, so are those that are due within this fraction of their TTL."""

RETRY_FRACTION = 0.1
"""A failed renewal is retried after this fraction of the TTL."""

REVOKE_SECONDS = 1.0
"""How long the end of a `with` block waits for a lease to be revoked. It expires if that takes longer."""

PAGE_LEASES = 1000


class _LeaseFields(NamedTuple):
    id: int
    ttl: float
    left: float
    revision: int
    keys: list[bytes] | None = None


class LeaseState(_LeaseFields):
    """The state of a lease in the cluster.

    Attributes:
        id: The id of the lease.
        ttl: How many seconds the lease lasts after a renewal.
        left: The seconds until it expires.
        revision: The store's revision at the time of the response.
        keys: The keys attached to the lease, or None if they were not requested.
        owner: From `show_lease` and `leases`: the name of the restricted client that granted the lease. It is "" if an
            unrestricted one did, or if the caller may not know. It is not an element of the tuple.
    """

    owner: str = ""  # programs may unpack the five fields that were released


def _owned_by(owner: str, state: LeaseState) -> LeaseState:
    state.owner = owner
    return state


# ---- requests ----------------------------------------------------------------------------------------------------


def checked_ttl(ttl: Duration, context: str) -> float:
    """Return a lease's TTL in seconds. Raises `InvalidRequest`, whose message starts with `context`."""
    seconds = ttl if isinstance(ttl, float) else to_seconds(ttl, f"{context}: ttl", minimum=-inf)
    minimum, maximum = MIN_TTL_MS // 1000, MAX_TTL_MS // 1000
    if not minimum <= seconds <= maximum:
        raise InvalidRequest(f"{context}: a lease lasts from {minimum} to {maximum} seconds, not {ttl}")
    return seconds


def grant(ttl: Duration, wanted_id: int) -> Request:
    """Create a lease; the response is its `LeaseState`. With `wanted_id` 0 the cluster chooses the id."""
    ttl_ms = round(checked_ttl(ttl, "grant lease") * 1000)
    return command("grant lease", Op.GRANT, (wanted_id, ttl_ms), _to_granted)


def _to_granted(result: tuple[Any, ...]) -> LeaseState:
    _, lease, ttl_ms, revision, *_ = result
    return LeaseState(lease, ttl_ms / 1000, ttl_ms / 1000, revision)


def renew(lease: int) -> Request:
    """Renew a lease; the response is its TTL (0 if it does not exist) and the revision."""
    return command("renew lease", Op.RENEW, ((lease,),), lambda result: (result[1][0] / 1000, result[2]))


def revoke(lease: int) -> Request:
    """Revoke a lease; the response is the revision. Raises `InvalidRequest`."""
    return command("revoke lease", Op.REVOKE, (lease,), lambda result: result[1])


def show(lease: int) -> Request:
    """Look up a lease; the response is a `LeaseState` with its keys."""

    def convert(result: tuple[Any, ...]) -> LeaseState:
        _, ttl_ms, left_ms, keys, revision, owner, *_ = (*result, "")  # nodes up to 0.3.0 send no owner
        return _owned_by(owner, LeaseState(lease, ttl_ms / 1000, left_ms / 1000, revision, list(keys)))

    return query("show lease", convert, Query.LEASE, lease)


def page_of_leases(after: int | None, limit: int = PAGE_LEASES, owner: str | None = None) -> Request:
    """List the leases with ids above `after`; the response is their states and whether more follow."""

    def convert(result: tuple[Any, ...]) -> tuple[list[LeaseState], bool]:
        _, rows, more, revision, owners, *_ = (*result, repeat(""))  # nodes up to 0.3.0 send no owners
        states = (LeaseState(lease, ttl_ms / 1000, left_ms / 1000, revision) for lease, ttl_ms, left_ms in rows)
        return list(map(_owned_by, owners, states)), more

    return query("list leases", convert, Query.LEASES, after, limit, *([] if owner is None else [owner]))


def revoke_if_live(lease: int) -> Request:
    """Revoke a lease; the response is whether it still existed."""
    request = command("revoke lease", Op.REVOKE, (lease,), lambda result: result[0] == ResultCode.OK)
    return request._replace(accepted_code=ResultCode.LEASE_UNKNOWN)


# ---- renewals ----------------------------------------------------------------------------------------------------


class Loss(Enum):
    """Why a lease, and whatever depends on it, was lost."""

    TIMED_OUT = "its lease could not be renewed in time"
    REVOKED = "its lease was revoked"
    DELETED = "its lease was revoked or its key was deleted"
    OVERWRITTEN = "its key was overwritten"
    DISCONNECTED = "the cluster was replaced by another one, or the client failed"
    FORKED = "it belongs to the parent process"
    RELEASED = "it was released"


class GuardedKey:
    """A key without which a lease is worthless to its holder, such as the key of a lock.

    `since` is the revision up to which the key was intact, or None if changes may have been missed."""

    def __init__(self, key: bytes, create_revision: int) -> None:
        self.key = key
        self.create_revision = create_revision
        self.since: int | None = create_revision
        self.is_watched = False

    def request(self) -> Request:
        """Watch the key or, after missed changes, read it. Either response is a `ChangeBatch`."""
        start, end = self.key, self.key + b"\0"
        if self.since is not None:
            # The application never sees this revision, so it must not affect which cluster its own watches refer to.
            return watch(self.since, start, end, details=WatchDetails(keys_only=True))._replace(returns_revision=False)
        return query("get", self._to_batch, Query.READ, 0, MAX_RESPONSE_BYTES, *Read(start, end, keys_only=True))

    def _to_batch(self, result: tuple[Any, ...]) -> ChangeBatch:
        _, entries, _, _, revision, *_ = result
        found = key_value(entries[0]) if entries else KeyValue(self.key, b"", 0, 0, 0)
        change = Change(self.key, None, revision, found.create_revision, found.version, found.lease)
        return ChangeBatch([change], revision)


class KeptLease:
    """The client's state of a lease that it renews.

    Attributes:
        valid_until: One TTL after the last acknowledged renewal was *sent*, on the client's clock. The cluster counts
            from a later moment, so the lease cannot expire earlier.
        on_lost: Called once, when `loss` is set.
        denial: The error message if the latest renewal was denied, which tells that apart from an outage.
        slept: See `waiting.slept`.
        unwanted: Stops the renewals, so that the lease expires. Any thread may set this.
        cleanup: For an unwanted lease, a request to send if the cluster can be reached before the lease expires.
    """

    def __init__(
        self,
        lease: int,
        ttl: float,
        valid_until: float,
        on_lost: Callable[[], object],
        slept: Callable[[], float] = lambda: 0.0,
    ) -> None:
        self.id = lease
        self.ttl = ttl
        self.slept = slept
        self.valid_until = valid_until
        self.on_lost = on_lost
        self.renew_at = valid_until - ttl + ttl / RENEWALS
        self.renewal: Call | None = None
        self.unwanted = False
        self.guard: GuardedKey | None = None
        self.cleanup: Request | None = None
        self.loss: Loss | None = None
        self.denial = ""

    @property
    def valid_until(self) -> float:
        """Moves earlier by the time for which the computer is suspended."""
        return self._valid_until - self.slept()

    @valid_until.setter
    def valid_until(self, at: float) -> None:
        self._valid_until = at + self.slept()


class HeldLease:
    """The holder's view of a lease. `clock` is the clock of its client."""

    def __init__(self, kept: KeptLease, clock: Callable[[], float]) -> None:
        self.kept = kept
        self._clock = clock
        self._pid = os.getpid()

    @property
    def id(self) -> int:
        """The id of the lease in the cluster."""
        return self.kept.id

    @property
    def ttl(self) -> float:
        """How many seconds the lease lasts after a renewal."""
        return self.kept.ttl

    @property
    def lost(self) -> bool:
        """Whether the lease was revoked, or may have expired because no renewal was acknowledged in time.

        This is always true in a forked child, because the lease stays with the parent."""
        return self.kept.unwanted or self._pid != os.getpid() or self._clock() >= self.kept.valid_until

    @property
    def lost_reason(self) -> str | None:
        """A human-readable reason why the lease is `lost`, or None while it is held."""
        if not self.lost:
            return None
        if self._pid != os.getpid():
            return Loss.FORKED.value
        loss = self.kept.loss or (Loss.RELEASED if self.kept.unwanted else Loss.TIMED_OUT)
        return f"{loss.value} ({self.kept.denial})" if loss is Loss.TIMED_OUT and self.kept.denial else loss.value

    def _give_up(self) -> int:
        """Stop the renewals before a revocation, and return the id."""
        if self._pid != os.getpid():
            raise InvalidRequest(f"revoke lease: lease {self.id} belongs to the parent of this forked process")
        self.kept.unwanted = True
        return self.id

    def __repr__(self) -> str:
        return f"<lease {self.id}, {'lost' if self.lost else 'held'}>"


LeaseId = int | HeldLease | LeaseState
"""A lease object or a lease id. The id 0 means no lease."""


def lease_id(lease: LeaseId) -> int:
    found = getattr(lease, "id", lease)
    if not isinstance(found, int):
        raise TypeError(f"a lease must be an int or a lease object, not {type(lease).__name__}")
    return found


class KeptLeases:
    """Renews leases and watches their guarded keys. It does no I/O, and sends requests through the core's `submit`."""

    def __init__(self, submit: Callable[[Request, float, OnDone], Call]) -> None:
        self._submit = submit
        self._leases: dict[KeptLease, None] = {}  # not a set, so that they are renewed in a known order
        self._sweep_size = 0
        self.due_at = inf
        """When `tick` has something to do."""

    def add(self, lease: KeptLease) -> None:
        """Start to renew a lease. Add it again after giving it a new guard, or a cleanup request."""
        if lease.loss is not None:
            return
        if lease.cleanup is not None:
            self._submit(lease.cleanup, lease.valid_until, lambda _response, _error: None)
            return
        self._leases[lease] = None
        # A tick visits every lease, so an extra one that drops the unwanted runs only when their number has doubled.
        self.due_at = 0.0 if len(self._leases) > self._sweep_size else min(self.due_at, lease.renew_at)
        self._watch(lease)

    def close(self, are_lost: bool) -> None:
        """Stop all renewals. If `are_lost` is true, notify the holders."""
        leases, self._leases = self._leases, {}
        self.due_at = inf
        for lease in leases if are_lost else ():
            self._lose(lease, Loss.DISCONNECTED)

    def tick(self, now: float) -> None:
        """Renew the leases that are due, and give up those that may have expired."""
        for lease in list(self._leases):
            if lease.unwanted or now >= lease.valid_until:
                self._lose(lease, Loss.TIMED_OUT)
            elif lease.renewal is None and now >= lease.renew_at - lease.ttl * EARLY_FRACTION:
                self._renew(lease, now)
                self._watch(lease)  # resumes a watch that failed
        times = [lease.renew_at if lease.renewal is None else lease.valid_until for lease in self._leases]
        self.due_at = min(times, default=inf)
        self._sweep_size = 2 * len(self._leases)

    def _lose(self, lease: KeptLease, loss: Loss) -> None:
        self._leases.pop(lease, None)
        if not lease.unwanted:
            lease.loss = loss
            lease.valid_until = -inf
            lease.on_lost()

    def _is_kept(self, lease: KeptLease) -> bool:
        return lease in self._leases and not lease.unwanted

    def _renew(self, lease: KeptLease, now: float) -> None:
        sent_at = now + lease.slept()

        def on_done(response: Any, error: ZraftError | None) -> None:
            if not self._is_kept(lease):
                return
            lease.renewal = None
            lease.denial = str(error) if isinstance(error, PermissionDenied) else ""
            if error is not None:
                lease.renew_at = now + lease.ttl * RETRY_FRACTION
            elif response[0]:
                lease.valid_until = sent_at + lease.ttl - lease.slept()
                lease.renew_at = now + lease.ttl / RENEWALS
            else:
                self._lose(lease, Loss.REVOKED)
            self.due_at = min(self.due_at, lease.renew_at, lease.valid_until)

        call = self._submit(renew(lease.id), lease.valid_until, on_done)
        lease.renewal = None if call.done else call

    def _watch(self, lease: KeptLease) -> None:
        """Wait for the next change of the guarded key, unless a request for that is already in flight."""
        guard = lease.guard
        if guard is None or guard.is_watched or not self._is_kept(lease):
            return

        def on_done(batch: ChangeBatch, error: ZraftError | None) -> None:
            guard.is_watched = False
            if lease.guard is not guard or not self._is_kept(lease):
                return
            if error is not None:
                was_watching, guard.since = guard.since is not None, None
                if was_watching:  # otherwise the read failed as well, and the next renewal tries again
                    self._watch(lease)
            elif any(change.create_revision != guard.create_revision for change in batch.changes):
                self._lose(lease, Loss.DELETED)
            elif any(change.lease != lease.id for change in batch.changes):
                self._lose(lease, Loss.OVERWRITTEN)
            else:
                guard.since = batch.revision
                self._watch(lease)

        guard.is_watched = True
        self._submit(guard.request(), lease.valid_until + WATCH_SECONDS, on_done)
