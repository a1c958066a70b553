"""Reports what takes the space: the USAGE and QUOTAS queries, and a summary for the node's status.

A restricted client learns only about the keys that it may read, and about its own leases.
"""

from __future__ import annotations

from bisect import bisect_left
from collections.abc import Iterator
from heapq import heappush, heappushpop, nlargest

from zraft.flow.costs import ROW_UNITS
from zraft.protocol.codec import ResultCode, encode_result, prefix_end
from zraft.protocol.permissions import Permissions
from zraft.protocol.quotas import UsageStatus, prefix_text
from zraft.statemachine.leases import LEASE_BYTES
from zraft.statemachine.pinned_view import PinnedView
from zraft.statemachine.quota import max_owned_leases
from zraft.statemachine.record import usage_of_all
from zraft.statemachine.store import Store
from zraft.statemachine.work import Work

MAX_IN_STATUS = 32
MAX_OWNERS = 10_000


class _Groups:
    """Adds up keys that arrive in order by the next segment of their path, and keeps the largest `limit` groups.

    The keys of a group are adjacent, so memory does not grow with the number of groups.
    """

    def __init__(self, prefix: bytes, limit: int) -> None:
        self._start, self._limit = len(prefix) + 1, limit  # a leading slash is not a segment of its own
        self._largest: list[tuple[int, int, bytes]] = []  # a heap of (bytes, keys, prefix)
        self._current = 0, 0, b""
        self.keys = self.used_bytes = 0

    def add(self, keys: list[bytes], records: list[bytes]) -> int:
        """Add a chunk, and return its cost."""
        self.keys += len(keys)
        self.used_bytes += usage_of_all(keys, records)
        at, units = 0, len(keys)
        while self._limit and at < len(keys):
            slash = keys[at].find(b"/", self._start)
            end = at + 1
            if slash >= 0:
                group = keys[at][: slash + 1]
                end = bisect_left(keys, group[:-1] + b"0", at)  # "0" follows "/"
                self._extend(group, end - at, usage_of_all(keys[at:end], records[at:end]))
                units += 2 * ROW_UNITS
            at, units = end, units + 1
        return units

    def _extend(self, group: bytes, keys: int, used_bytes: int) -> None:
        if group != self._current[2]:
            self._close()
        self._current = self._current[0] + used_bytes, self._current[1] + keys, group

    def _close(self) -> None:
        if self._current[1]:
            (heappush if len(self._largest) < self._limit else heappushpop)(self._largest, self._current)
        self._current = 0, 0, b""

    def rows(self) -> list[tuple[bytes, int, int]]:
        """Return (prefix, keys, bytes) of the largest groups, largest first."""
        self._close()
        rows = [(group, keys, used_bytes) for used_bytes, keys, group in self._largest]
        return sorted(rows, key=lambda row: (-row[2], row[0]))


def measure_usage(store: Store, step: int, permissions: Permissions | None, prefix: bytes, limit: int) -> Work[bytes]:
    """Execute a USAGE query: [OK, keys, bytes, groups, [[owner, leases, bytes], ...], revision]."""
    revision, groups, owners = store.revision, _Groups(prefix, limit), _owners(store, permissions)
    view = PinnedView(store, revision, prefix, prefix_end(prefix))
    scanned = [prefix] if prefix or permissions is None else _outermost(permissions.read.prefixes)

    def scan() -> Work[None]:
        for start in scanned:
            for keys, records, units in view.chunks(start, prefix_end(start), False, step, step):
                yield units + groups.add(keys, records)

    yield from view.run(scan(), step)
    return encode_result(ResultCode.OK, groups.keys, groups.used_bytes, groups.rows(), owners, revision)


def _outermost(prefixes: tuple[bytes, ...]) -> list[bytes]:
    kept: list[bytes] = []
    for prefix in sorted(prefixes):
        if not kept or not prefix.startswith(kept[-1]):
            kept.append(prefix)
    return kept


def _owners(store: Store, permissions: Permissions | None) -> list[tuple[str, int, int]]:
    counts = (row for row in _lease_counts(store) if permissions is None or row[1] == permissions.name)
    return [(owner, leases, leases * LEASE_BYTES) for leases, owner in nlargest(MAX_OWNERS, counts)]


def _lease_counts(store: Store) -> Iterator[tuple[int, str]]:
    return ((holding.leases, owner) for owner, holding in store.leases.by_owner.items())


def list_quotas(store: Store, permissions: Permissions | None) -> bytes:
    """Execute a QUOTAS query: [OK, [[prefix, limit, usage, whether that is complete], ...], revision]."""
    readable = (b"",) if permissions is None else permissions.read.prefixes
    rows = [quota.listed() for quota in store.prefix_quotas if quota.prefix.startswith(readable)]
    return encode_result(ResultCode.OK, rows, store.revision)


def usage_status(store: Store) -> UsageStatus:
    fullest = nlargest(MAX_IN_STATUS, store.prefix_quotas, key=lambda quota: quota.used_bytes / quota.limit_bytes)
    owners = nlargest(MAX_IN_STATUS, (row for row in _lease_counts(store) if row[1]))
    return {
        "lease_bytes": LEASE_BYTES * len(store.leases),
        "prefix_quotas": [
            {"prefix": prefix_text(quota.prefix), "quota_bytes": quota.limit_bytes, "used_bytes": quota.used_bytes}
            for quota in fullest
        ],
        "lease_owners": {owner: leases for leases, owner in owners},
        "max_owned_leases": max_owned_leases(store.quota_bytes) or None,
    }
