"""The reference model of the storage quota. It recounts the usage for every write, and omits the lease limit."""

from __future__ import annotations

from collections.abc import Collection, Iterator, Mapping

from zraft.statemachine import quota
from zraft.statemachine.contents import LEASE_BYTES
from zraft.statemachine.record import LEASED_FIELDS_BYTES

Values = Mapping[bytes, tuple[bytes, int] | None]
"""Maps keys to (value, lease ID or 0), or to None if they are absent."""


def usage(values: Values) -> int:
    return sum(quota.KEY_BYTES + len(key) + len(value) + 8 * bool(lease) for key, (value, lease) in _present(values))


def _present(values: Values) -> Iterator[tuple[bytes, tuple[bytes, int]]]:
    return ((key, state) for key, state in values.items() if state)


class QuotaModel:
    """The quota, and the leases that count against it: those at the start of the entry, and those granted since."""

    def __init__(self) -> None:
        self.quota_bytes = 0
        self._reserve_start = 0
        self._lease_bytes = 0
        self._leases_with_keys: set[int] = set()

    def end_entry(self, values: Values, lease_count: int, quota_bytes: int) -> None:
        self._lease_bytes = lease_count * LEASE_BYTES
        self._leases_with_keys = {lease for _, (_, lease) in _present(values)}
        used = usage(values) + self._lease_bytes
        inherited = min(used, self._reserve_start) if quota_bytes == self.quota_bytes else used
        self.quota_bytes, self._reserve_start = quota_bytes, max(quota_bytes, inherited)

    def grant(self, values: Values, auto_revoke: bool) -> bool:
        """Count a new lease if it is admitted, and return whether it is."""
        if self._share_of_reserve(usage(values) + LEASE_BYTES) > (0.5 if auto_revoke else 1):
            return False
        self._lease_bytes += LEASE_BYTES
        return True

    def judge(self, values: Values, changed: Values, auto_revoked: Collection[int]) -> set[int] | None:
        """Return None if a write is admitted, or else the leases that its rejection revokes if they are empty."""
        after = usage({**values, **changed})
        if after + self._lease_bytes <= self.quota_bytes:
            return None
        leased = {key: (value, lease) for key, (value, lease) in _present(changed) if lease}
        privileged = {key: state for key, state in leased.items() if _is_lock_or_claim(key, *state)}
        empty = {lease for key, (_, lease) in leased.items() if key not in privileged} - self._leases_with_keys
        share = self._share_of_reserve(after)
        if share <= 0.25:
            empty.intersection_update(auto_revoked)
        after += LEASE_BYTES * len(empty.difference(auto_revoked))
        is_admitted = after <= usage(values) or (share <= 1 and after <= usage({**values, **privileged}))
        return None if is_admitted else empty

    def _share_of_reserve(self, key_bytes: int) -> float:
        return (key_bytes + self._lease_bytes - self._reserve_start) / quota.reserve_bytes(self.quota_bytes)


def _is_lock_or_claim(key: bytes, value: bytes, lease: int) -> bool:
    is_small = LEASED_FIELDS_BYTES + len(value) <= quota.MAX_COORDINATION_BYTES
    return is_small and (b"/claims/" in key or key.endswith(b"/%x" % lease))
