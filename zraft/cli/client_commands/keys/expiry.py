"""Looks up when the keys of a result expire, for JSON output."""

import time
from collections.abc import Iterable
from contextlib import suppress
from typing import NamedTuple

from zraft.errors import InvalidRequest, Unavailable
lazy from zraft.client.sync import Client
lazy from zraft.client.values import KeyValue

MAX_LOOKUPS = 100
"""Beyond this many leases, listing all of them takes fewer round trips."""


class Expiry(NamedTuple):
    """When the keys of a lease expire, in seconds."""

    ttl: float
    left: float
    expires_at: float | None
    """In Unix time, so that it stays true as a file ages. None if it is unknown when `left` was measured."""

    @classmethod
    def as_of(cls, unix_time: float | None, ttl: float, left: float) -> Expiry:
        return cls(ttl, left, None if unix_time is None else round(unix_time + left, 3))


class LeaseCache:
    """Looks up leases as the keys of a stream need them, each at most once."""

    def __init__(self, client: Client) -> None:
        self._client = client
        self._asked: set[int] = set()
        self._has_listed = False
        self.found: dict[int, Expiry] = {}

    def list_all(self, timeout: float | None) -> None:
        for state in self._client.leases(timeout=timeout):
            self.found[state.id] = Expiry.as_of(time.time(), state.ttl, state.left)
        self._has_listed = True

    def look_up(self, lease: int, timeout: float | None = None) -> Expiry | None:
        """Return the expiry of a lease, or None if it has ended or has keys that the client may not read."""
        if lease and lease not in self.found and lease not in self._asked:
            self._asked.add(lease)
            if len(self._asked) > MAX_LOOKUPS and not self._has_listed:
                self.list_all(timeout)
            if lease not in self.found:  # restricted credentials list only their own leases
                with suppress(InvalidRequest):
                    state = self._client.show_lease(lease, timeout=timeout)
                    self.found[lease] = Expiry.as_of(time.time(), state.ttl, state.left)
        return self.found.get(lease)


def leases_of(client: Client, entries: Iterable[KeyValue], seconds: float) -> dict[int, Expiry]:
    """Return the leases of these entries that can be looked up within `seconds`.

    A failed lookup is not an error: the caller has its result, and its transaction may have been applied.
    """
    leases, wanted = LeaseCache(client), dict.fromkeys(entry.lease for entry in entries if entry.lease)
    deadline = time.monotonic() + seconds
    with suppress(Unavailable):
        if len(wanted) > MAX_LOOKUPS:
            leases.list_all(seconds)
        for lease in wanted:
            leases.look_up(lease, deadline - time.monotonic())
    return leases.found
