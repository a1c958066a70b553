"""Leases. When a lease expires or is revoked, the keys attached to it are deleted.

A lease expires when log time reaches its `expires_ms`. As with sessions, expiry depends only on the log, so all nodes
agree on it.

Each key's record stores its lease id. The key sets and the lock index in this module are derived from the records.
"""

from __future__ import annotations

from collections.abc import Iterable, Mapping
from hashlib import blake2b
from heapq import heapify, heappop, heappush
from struct import Struct
from typing import NamedTuple

from zraft.statemachine.contenders import Contenders
from zraft.statemachine.record import lease_of

_SUM_MASK = (1 << 64) - 1
_FIELDS = Struct("<qQQ").pack
_MAX_STALE = 64  # stale heap entries tolerated before a rebuild, in addition to one per lease


class Lease(NamedTuple):
    """A lease's time to live and its expiry time in log time.

    With `auto_revoke` (feature level 3), the entry that overwrites or deletes its last key also revokes it.
    """

    ttl_ms: int
    expires_ms: int
    auto_revoke: bool = False


class LeasedKeys:
    """The keys attached to one lease, and their total size including records."""

    __slots__ = ("keys", "size_bytes")

    def __init__(self) -> None:
        self.keys: set[bytes] = set()
        self.size_bytes = 0


class Leases:
    """All leases by id. `digest_sum` is the sum of their digests modulo 2^64."""

    def __init__(self) -> None:
        self.by_id: dict[int, Lease] = {}
        self.digest_sum = 0
        self._keys: dict[int, LeasedKeys] = {}  # only for leases that have keys
        self.contenders = Contenders()
        # A heap of (time, id). The time is a lower bound on the expiry, because renewals do not update the heap.
        self._queue: list[tuple[int, int]] = []

    def __len__(self) -> int:
        return len(self.by_id)

    @property
    def lock_count(self) -> int:
        """The number of locks, semaphores and elections that are currently held."""
        return len(self.contenders.by_name)

    def keys_of(self, lease_id: int) -> LeasedKeys:
        """Return the keys attached to a lease. The caller must not modify them."""
        return self._keys.get(lease_id) or LeasedKeys()

    def due(self, now_ms: int) -> list[int]:
        """Return the ids of the leases expired at `now_ms`, in order of expiry. Only `update` removes them."""
        queue = self._queue
        if not queue or queue[0][0] > now_ms:
            return []
        due: dict[int, int] = {}
        while queue and queue[0][0] <= now_ms:
            _, lease_id = heappop(queue)
            lease = self.by_id.get(lease_id)
            if lease is not None and lease.expires_ms <= now_ms:
                due[lease_id] = lease.expires_ms
            elif lease is not None:
                heappush(queue, (lease.expires_ms, lease_id))
        for lease_id, expires_ms in due.items():
            heappush(queue, (expires_ms, lease_id))
        return sorted(due, key=lambda lease_id: (due[lease_id], lease_id))

    @property
    def next_due_ms(self) -> int | None:
        """The log time at which the next lease expires, or None if there are no leases."""
        queue = self._queue
        while queue:
            time_ms, lease_id = queue[0]
            lease = self.by_id.get(lease_id)
            if lease is not None and lease.expires_ms == time_ms:
                return time_ms
            heappop(queue)
            if lease is not None:
                heappush(queue, (lease.expires_ms, lease_id))
        return None

    def update(self, changed: Mapping[int, Lease | None]) -> None:
        """Store granted and renewed leases, and remove those mapped to None, whose keys must already be deleted."""
        by_id = self.by_id
        for lease_id, lease in changed.items():
            old = by_id.get(lease_id)
            if old is not None:
                self.digest_sum -= _digest_of(lease_id, old)
            if lease is not None:
                self.digest_sum += _digest_of(lease_id, lease)
                by_id[lease_id] = lease
                if old is None or lease.expires_ms < old.expires_ms:  # earlier if revoked and granted again
                    heappush(self._queue, (lease.expires_ms, lease_id))
            elif old is not None:
                del by_id[lease_id]
        self.digest_sum &= _SUM_MASK
        if len(self._queue) > 2 * len(by_id) + _MAX_STALE:
            self._queue = [(lease.expires_ms, lease_id) for lease_id, lease in by_id.items()]
            heapify(self._queue)

    def attach(self, key: bytes, record: bytes) -> None:
        """Index `key` under the lease in its new record, if any."""
        lease_id = lease_of(record)
        if lease_id:
            leased = self._keys.setdefault(lease_id, LeasedKeys())
            leased.keys.add(key)
            leased.size_bytes += len(key) + len(record)
            self.contenders.add(key, record)

    def detach(self, key: bytes, record: bytes) -> None:
        """Remove `key` from the index of the lease in its old record, if any."""
        lease_id = lease_of(record)
        if lease_id:
            leased = self._keys[lease_id]
            leased.keys.remove(key)
            leased.size_bytes -= len(key) + len(record)
            if not leased.keys:
                del self._keys[lease_id]
            self.contenders.remove(key, record)

    def revoke_emptied(self, replaced: Iterable[bytes | None]) -> None:
        """Revoke each `auto_revoke` lease that lost its last key when these records were replaced."""
        for lease_id in map(lease_of, filter(None, replaced)):
            lease = self.by_id.get(lease_id)
            if lease is not None and lease.auto_revoke and lease_id not in self._keys:
                self.update({lease_id: None})

    def rows(self) -> list[tuple[int, ...]]:
        """Return (id, ttl_ms, expires_ms) of each lease, followed by True for `auto_revoke`, in the order of ids."""
        return sorted(
            [(lease_id, *(lease if lease.auto_revoke else lease[:2])) for lease_id, lease in self.by_id.items()]
        )

    def ids_with_keys(self) -> Iterable[int]:
        return self._keys.keys()

    def discard(self, count: int) -> int:
        """Free about `count` leases and attached keys of a discarded store, and return the number freed."""
        freed = 0
        while self._keys and freed < count:
            freed += len(self._keys.popitem()[1].keys)
        for rest in (self.by_id, self.contenders.by_name):
            while rest and freed < count:
                rest.popitem()
                freed += 1
        return freed


def _digest_of(lease_id: int, lease: Lease) -> int:
    data = _FIELDS(lease_id, lease.ttl_ms, lease.expires_ms) + (b"\1" if lease.auto_revoke else b"")
    return int.from_bytes(blake2b(data, digest_size=8).digest(), "little")
