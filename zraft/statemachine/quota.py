"""Decides which writes the storage quota admits (feature level 3).

Data may grow up to the quota. Above it lies a reserve for leases, locks and queue claims, without which nobody could
drain a queue or coordinate a cleanup. A grant does not say what its lease is for, so the reserve has three zones:

- In the first quarter, any lease is granted and kept.
- Beyond that, a rejected write also revokes the empty leases that it tried to use. Clients of 0.2.0 and of etcd abandon
  one with each `set(ttl=)`, which would otherwise fill the reserve.
- The second half is closed to `auto_revoke` leases, which locks never use.

The numbers and messages are replicated state and must never change (see `protocol.limits`).
"""

from __future__ import annotations

from collections.abc import Sequence

from zraft.protocol.key_layout import CLAIMS, name_of
from zraft.protocol.limits import CodecError
from zraft.statemachine.contents import LEASE_BYTES, RECORD_OVERHEAD_BYTES, Contents
from zraft.statemachine.record import FIELDS_BYTES, lease_of
from zraft.statemachine.write_set import WriteSet

QUOTA_EXCEEDED = "quota exceeded"
"""The start of every rejection. It has no result code, because released clients treat those as an unknown outcome."""

KEY_BYTES = RECORD_OVERHEAD_BYTES + FIELDS_BYTES
"""The usage of a key without a lease, in addition to the lengths of the key and its value."""

MIN_RESERVE_BYTES = 4 * 1024 * 1024
MAX_COORDINATION_BYTES = 4096  # the largest record of a lock or claim that may use the reserve
MAX_LEASES = 500_000
RESERVE_LEASES = 50_000
MIN_RESULT_CACHE_BYTES = 32 * 1024 * 1024

Written = Sequence[tuple[bytes, bytes | None]]
"""The keys that a transaction has put, each with its previous record."""


class OverQuota(CodecError):
    """A command would exceed the quota or the lease limit. `leases` are to be revoked if they have no keys."""

    leases: Sequence[int] = ()


def reserve_bytes(quota_bytes: int) -> int:
    return max(MIN_RESERVE_BYTES, quota_bytes // 8)


def result_cache_bytes(quota_bytes: int) -> int:
    """Return the limit on the cached results of all sessions together, or 0 if there is no quota."""
    return quota_bytes and max(MIN_RESULT_CACHE_BYTES, quota_bytes // 8)


def admit_set(writes: WriteSet, key: bytes, value: bytes) -> None:
    """Raise `OverQuota` unless the key may be set."""
    growth = KEY_BYTES + len(key) + len(value) - _usage(key, writes.find(key))
    if growth > 0 and not writes.has_room(growth):
        raise _store_is_full(writes.contents)


def admit_grant(writes: WriteSet, auto_revoke: bool) -> None:
    """Account for a new lease, or raise `OverQuota`."""
    store, divisor = writes.contents, 2 if auto_revoke else 1
    if store.quota_bytes:
        if len(store.leases) + writes.granted >= MAX_LEASES + RESERVE_LEASES // divisor:
            raise _too_many_leases()
        if _reserve_used(writes) + LEASE_BYTES > reserve_bytes(store.quota_bytes) // divisor:
            raise _store_is_full(store)
    writes.granted += 1
    writes.size_change += LEASE_BYTES


def admit_transaction(writes: WriteSet, growth: int, written: Written) -> None:
    """Raise `OverQuota` unless the staged transaction, whose net growth is `growth` bytes, may commit."""
    store = writes.contents
    is_full, is_out_of_leases = not writes.has_room(0), len(store.leases) > MAX_LEASES
    if not store.quota_bytes or not (is_full or is_out_of_leases):
        return
    reserve = reserve_bytes(store.quota_bytes)
    allowance, empty_leases = _classify(writes, written)
    if is_out_of_leases or _reserve_used(writes) > reserve // 4:
        # Moving a key to a new lease leaves the old one behind, unless that is revoked automatically.
        growth += LEASE_BYTES * sum(not auto_revoke for auto_revoke in empty_leases.values())
        abandoned = list(empty_leases)
    else:
        abandoned = [lease_id for lease_id, auto_revoke in empty_leases.items() if auto_revoke]
    if growth <= 0 or (growth <= allowance and _reserve_used(writes) <= reserve):
        return
    if is_full or empty_leases:
        rejection = _store_is_full(store) if is_full else _too_many_leases()
        rejection.leases = abandoned
        raise rejection


def _classify(writes: WriteSet, written: Written) -> tuple[int, dict[int, bool]]:
    """Return how much of the reserve these puts may use, and `auto_revoke` of the empty leases that get other data."""
    allowance = 0
    empty_leases = {}
    for key, old in written:
        record = writes.find(key)
        if record is None or (lease := writes.find_lease(lease_id := lease_of(record))) is None:
            continue
        # Released clients cannot mark locks and claims, so they are recognized by the key layout of the recipes.
        if len(record) <= MAX_COORDINATION_BYTES and (CLAIMS in key or name_of(key, lease_id) is not None):
            allowance += _usage(key, record) - _usage(key, old)
        elif not writes.contents.leases.keys_of(lease_id).keys:
            empty_leases[lease_id] = lease.auto_revoke
    return allowance, empty_leases


def _usage(key: bytes, record: bytes | None) -> int:
    return 0 if record is None else RECORD_OVERHEAD_BYTES + len(key) + len(record)


def _reserve_used(writes: WriteSet) -> int:
    store = writes.contents
    return store.used_bytes + writes.size_change - store.quota_bytes - store.excess_bytes


def _store_is_full(store: Contents) -> OverQuota:
    return OverQuota(
        f"{QUOTA_EXCEEDED}: the store is limited to {store.quota_bytes} bytes: delete keys, or raise `quota_bytes`"
    )


def _too_many_leases() -> OverQuota:
    return OverQuota(f"{QUOTA_EXCEEDED}: the store is limited to {MAX_LEASES} leases: let keys share a lease")
