"""Renews a client's leases in the background, and notices their loss."""

from collections.abc import Callable
from contextlib import suppress
from math import inf
from typing import Any

from zraft.client.core.calls.call import Call, OnDone
from zraft.client.core.changes import Change, ChangeBatch, KeyValue, key_value
from zraft.client.core.leases.validity import Loss, Validity
from zraft.client.core.request_types import Request, command, query, watch
from zraft.client.core.routing.connection_log import log
from zraft.client.core.routing.link import PING_WATCHED_AFTER_SECONDS, WATCH_SECONDS
from zraft.errors import PermissionDenied, ZraftError
from zraft.protocol.codec import Op, Query
from zraft.protocol.limits import MAX_RESPONSE_BYTES
from zraft.protocol.query_schema import WatchDetails
from zraft.protocol.txn_schema import Read

RENEWALS = 3
"""How often a lease is renewed per TTL."""

EARLY_FRACTION = 0.05
"""When one lease is renewed, so are those that are due within this fraction of their TTL."""

RETRY_FRACTION = 0.1
"""A failed renewal is retried after this fraction of the TTL."""

HURRY_PAUSE_SECONDS = 0.1
"""Between two calls of `hurry` that visit every lease. Each of a client's watches can cause one at the same time."""


def renew(lease: int) -> Request:
    """Renew a lease; the response is its TTL (0 if it does not exist) and the revision."""
    return command("renew lease", Op.RENEW, ((lease,),), lambda result: (result[1][0] / 1000, result[2]))


def revoke(lease: int) -> Request:
    """Revoke a lease; the response is the revision. Raises `InvalidRequest`."""
    return command("revoke lease", Op.REVOKE, (lease,), lambda result: result[1])


class GuardedKey:
    """A key without which a lease is worthless to its holder, such as the key of a lock.

    `since` is the revision up to which the key was intact, or None if changes may have been missed."""

    def __init__(self, key: bytes, create_revision: int, is_deferred: bool = False) -> None:
        self.key = key
        self.create_revision = create_revision
        self.since: int | None = create_revision
        self.is_watched = False
        self.is_deferred = is_deferred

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


class KeptLease(Validity):
    """The client's state of a lease that it renews.

    Attributes:
        on_lost: Called once, by the client's thread, when it finds the lease lost. A holder may have found that first.
        is_reported: Whether `on_lost` has been called.
        denial: The error message if the latest renewal was denied, which tells that apart from an outage.
        is_abandoned: Stops the renewals, so that the lease expires. Any thread may set this.
        abandon_at: From this time on, the next tick sets `is_abandoned`.
        watch_at: When to begin watching a guard that `is_deferred`. The watch still sees all earlier changes.
    """

    def __init__(
        self,
        lease: int,
        ttl: float,
        valid_until: float,
        on_lost: Callable[[], object],
        suspended_seconds: Callable[[], float] = lambda: 0.0,
    ) -> None:
        super().__init__(valid_until, suspended_seconds)
        self.id = lease
        self.ttl = ttl
        self.on_lost = on_lost
        self.is_reported = False
        self.renew_at = valid_until - ttl + ttl / RENEWALS
        self.renewal: Call | None = None
        self.is_abandoned = False
        self.abandon_at = inf
        self.guard: GuardedKey | None = None
        self.watch_at = inf
        self.denial = ""
        self._unlogged: list[str] = []

    @property
    def loss_text(self) -> str | None:
        if (loss := self.loss) is None:
            return None
        return f"{loss.value} ({self.denial})" if loss is Loss.TIMED_OUT and self.denial else loss.value

    def log_loss_as(self, title: str) -> None:
        """Name what the program loses with this lease. Without a title, the loss is not logged."""
        self._unlogged = [title] if title else []
        self.log_loss()

    def log_loss(self) -> None:
        """Log the loss, if any. The holder and the client's thread may both try, but only one gets the title."""
        if self.loss is not None:
            with suppress(IndexError):
                log.warning("lost the %s, because %s", self._unlogged.pop(), self.loss_text)


class KeptLeases:
    """Renews leases and watches their guarded keys. It does no I/O, and sends requests through the core's `submit`."""

    def __init__(self, submit: Callable[[Request, float, OnDone], Call]) -> None:
        self._submit = submit
        self._leases: dict[KeptLease, None] = {}  # not a set, so that they are renewed in a known order
        self._sweep_size = 0
        self._may_hurry_at = -inf
        self._closed: Loss | None = None
        self._on_none_left: Callable[[], object] | None = None
        self.due_at = inf
        """When `tick` has something to do."""

    @property
    def is_empty(self) -> bool:
        return not self._leases

    def guards_keys(self) -> bool:
        """Return whether the client holds or awaits a lock, or the like."""
        return any(lease.guard is not None and not lease.is_abandoned for lease in self._leases)

    def add(self, lease: KeptLease) -> None:
        """Start to renew a lease. Add it again after giving it a new guard."""
        if lease.is_reported:
            return
        if self._closed is not None:  # it was granted just before
            return self._lose(lease, self._closed)
        self._leases[lease] = None
        # A tick visits every lease, so an extra one that drops the abandoned runs only when their number has doubled.
        self.due_at = 0.0 if len(self._leases) > self._sweep_size else min(self.due_at, lease.renew_at, lease.watch_at)
        self._watch(lease)

    def when_none_left(self, callback: Callable[[], object]) -> None:
        """Call `callback` once, as soon as there is no lease to renew."""
        self._on_none_left = callback
        self.due_at = 0.0  # to drop the abandoned ones

    def lose_all(self, loss: Loss) -> None:
        """Stop all renewals, and notify the holders."""
        for lease in list(self._leases):
            self._lose(lease, loss)
            lease.log_loss()  # its holder may have found it lost, and abandoned it at once

    def close(self, loss: Loss) -> None:
        """Like `lose_all`, also for the leases that are added later."""
        self._closed = loss
        self.lose_all(loss)

    def hurry(self, now: float) -> bool:
        """Bring forward the renewals that are due before a node's next keepalive. Return whether there are any.

        The node's other clients do the same, so it gets them together. None moves by more than half its interval.
        """
        if self.due_at > now + PING_WATCHED_AFTER_SECONDS or now < self._may_hurry_at:
            return False
        has_any, self._may_hurry_at = False, now + HURRY_PAUSE_SECONDS
        for lease in self._leases:
            early_seconds = min(PING_WATCHED_AFTER_SECONDS, lease.ttl / RENEWALS / 2)
            if lease.renewal is None and lease.renew_at <= now + early_seconds:
                lease.renew_at, self.due_at, has_any = now, min(self.due_at, now), True
        return has_any

    def tick(self, now: float) -> None:
        """Renew the leases that are due, and give up those that may have expired."""
        for lease in list(self._leases):
            if now >= lease.abandon_at:
                lease.is_abandoned = True
            if lease.is_abandoned or now >= lease.check(now):
                self._lose(lease, Loss.TIMED_OUT)
            elif lease.renewal is None and now >= lease.renew_at - lease.ttl * EARLY_FRACTION:
                self._renew(lease, now)
                self._watch(lease)  # resumes a watch that failed
            if (guard := lease.guard) is not None and guard.is_deferred and now >= lease.watch_at:
                guard.is_deferred = False
                self._watch(lease)
        times = [lease.renew_at if lease.renewal is None else lease.valid_until for lease in self._leases]
        times += [lease.watch_at for lease in self._leases if lease.watch_at > now]
        self.due_at = min(times, default=inf)
        self._sweep_size = 2 * len(self._leases)
        if not self._leases and self._on_none_left is not None:
            callback, self._on_none_left = self._on_none_left, None
            callback()

    def _lose(self, lease: KeptLease, loss: Loss) -> None:
        self._leases.pop(lease, None)
        if not self._leases:
            self.due_at = inf if self._on_none_left is None else 0.0
        if not lease.is_abandoned:
            lease.lose(loss)
            lease.log_loss()
            lease.is_reported = True
            lease.on_lost()

    def _is_kept(self, lease: KeptLease) -> bool:
        return lease in self._leases and not lease.is_abandoned

    def _renew(self, lease: KeptLease, now: float) -> None:
        sent_at = now + lease.suspended_seconds()

        def on_done(response: Any, error: ZraftError | None) -> None:
            if not self._is_kept(lease):
                return
            lease.renewal = None
            lease.denial = str(error) if isinstance(error, PermissionDenied) else ""
            if error is not None:
                lease.renew_at = now + lease.ttl * RETRY_FRACTION
            elif response[0]:
                lease.extend(sent_at + lease.ttl)
                lease.renew_at = now + lease.ttl / RENEWALS
            else:
                lease.lose(Loss.REVOKED)
            if lease.loss is not None:
                self._lose(lease, lease.loss)
            self.due_at = min(self.due_at, lease.renew_at, lease.valid_until)

        call = self._submit(renew(lease.id), lease.valid_until, on_done)
        lease.renewal = None if call.done else call

    def _watch(self, lease: KeptLease) -> None:
        """Wait for the next change of the guarded key, unless a request for that is already in flight."""
        guard = lease.guard
        if guard is None or guard.is_watched or guard.is_deferred or not self._is_kept(lease):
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
