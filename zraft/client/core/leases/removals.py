"""Removes the keys of released locks and claims in the background.

A new leader restarts every TTL, so a key whose holder has left during an outage outlasts that outage, and then blocks
others for a whole TTL. Its removal is therefore repeated until the cluster confirms or rejects it. Unlike other writes,
it also moves to a new session after an unknown outcome, so it must be harmless to apply twice.

Memory is bounded. A key that is known to exist took a successful write, so an outage adds none. Failed attempts, whose
keys may exist, can go on throughout an outage, so only the first of them get this treatment. Those are the ones that
a leader may still have received.
"""

from collections.abc import Callable
from functools import partial
from math import inf
from typing import Any

from zraft.client.core.calls.call import Call, OnDone
from zraft.client.core.leases.renewals import KeptLease
from zraft.client.core.leases.validity import Loss
from zraft.client.core.request_types import Request
from zraft.errors import OutcomeUnknown, Unavailable, ZraftError

MAX_PENDING = 256
"""With this many pending, the removal of a key that is not known to exist lasts only while its lease is valid."""

RETRY_SECONDS = 1.0
"""The least time between two retries, in case each fails at once."""


class Removals:
    """The pending removals of one client. `tick` must be called by `due_at`."""

    def __init__(self, submit: Callable[[Request, float, OnDone], Call]) -> None:
        self.due_at = inf
        self._submit = submit
        self._pending = 0
        self._failed: list[Request] = []
        self._retry_at = 0.0

    def add(self, lease: KeptLease, request: Request, while_valid: bool) -> None:
        """Send `request`, which removes the key of the abandoned `lease`. See `adapters.clean_up`."""
        if lease.loss not in (None, Loss.TIMED_OUT):
            return  # the key is gone, or belongs to somebody else
        if while_valid or (lease.guard is None and self._pending >= MAX_PENDING):
            self._submit(request, lease.valid_until, lambda _response, _error: None)
        else:
            self._pending += 1
            self._send(request)

    def tick(self, now: float) -> None:
        failed, self._failed = self._failed, []
        self.due_at, self._retry_at = inf, now + RETRY_SECONDS
        for request in failed:
            self._send(request)

    def _send(self, request: Request) -> None:
        self._submit(request, inf, partial(self._on_done, request))

    def _on_done(self, request: Request, _response: Any, error: ZraftError | None) -> None:
        if isinstance(error, OutcomeUnknown | Unavailable):
            self._failed.append(request)
            self.due_at = self._retry_at
        else:
            self._pending -= 1
