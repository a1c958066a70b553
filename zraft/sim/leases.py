"""A client that holds leases, one after the other: none may end while the client can rely on it."""

from __future__ import annotations

from collections.abc import Callable
from random import Random
from typing import Any

from zraft import txn
from zraft.client import leases
from zraft.client.leases import KeptLease
from zraft.client.protocol.core import ClientCore
from zraft.client.requests import Request, delete_key
from zraft.client.txn import transaction
from zraft.sim.shared import Shared
from zraft.sim.violation import Violation

TTL_MS = (1_000, 3_000)
ANSWER_S = 1.0
LOOK_US = 100_000
PAUSE_US = 1_000_000  # the most between two leases
HELD_US = 8_000_000  # the longest that a lease is renewed
FASTEST_CLOCK = 1.25  # a leader's clock may run so many times too fast
ROUNDING_US = 2_000  # nodes count in milliseconds
LATEST_US = 1_000_000
"""Without faults, a lease ends at most this long after its time."""


class SimLease:
    """Holds a lease with one key, renewed by the client's core, and then lets it end or revokes it. `next_us`: when
    `run` has something to do."""

    def __init__(self, shared: Shared, name: str, core: ClientCore) -> None:
        self._name = name
        self._core = core
        self._rng = Random(f"lease {shared.seed} {name}")
        self.move(shared)

    def move(self, shared: Shared) -> None:
        """Begin in another cluster, without a lease."""
        self._shared = shared
        self._drifts = "clock-drift" in shared.options.faults
        self._forget()

    def _forget(self) -> None:
        self._kept: KeptLease | None = None
        self._is_asking = self._is_revoked = self._auto_revoke = False
        self._held_until_s = 0.0
        self.next_us = self._shared.scheduler.now_us + self._rng.randrange(PAUSE_US)

    def run(self, stops: bool) -> None:
        """Do what is due, before the core renews leases. `stops`: hold no lease any more."""
        now_us = self._shared.scheduler.now_us
        kept = self._kept
        if kept is not None:
            self._held_until_s = max(self._held_until_s, kept.valid_until)
        if now_us < self.next_us:
            return
        self.next_us = now_us + LOOK_US
        if kept is None:
            if not stops and not self._is_asking:
                self._grant(now_us)
        elif kept.id in self._shared.invariants.reference.ended_leases:
            self._check_end(kept)
            self._forget()
        elif stops or now_us >= self._release_us:
            kept.unwanted = True
            if not stops and self._rng.random() < 0.02:
                self._is_revoked = True
                self._ask(delete_key(self._key_of(kept.id)) if self._auto_revoke else leases.revoke(kept.id))

    def _grant(self, now_us: int) -> None:
        ttl_ms = self._rng.randint(*TTL_MS)
        self._is_asking = True

        def on_done(granted: Any, error: Exception | None) -> None:
            self._is_asking = False
            if error is not None:
                return
            self._kept = kept = KeptLease(granted.id, granted.ttl, now_us / 1_000_000 + granted.ttl, lambda: None)
            self._release_us = now_us + self._rng.randrange(HELD_US)
            self._core.leases.add(kept)
            put = txn.put(self._key_of(granted.id), f"{granted.id}", lease=granted.id)
            self._ask(transaction(txn.txn(then=[put])))

        request = leases.grant(ttl_ms / 1000, 0)
        self._auto_revoke = self._rng.random() < 0.3  # as for `ttl=`; rejected below feature level 3
        self._ask(request._replace(arguments=(0, ttl_ms, True)) if self._auto_revoke else request, on_done)

    def _key_of(self, lease: int) -> str:
        """A delayed write for an earlier lease must not take the key of an `auto_revoke` one, which would end it."""
        return f"l{self._name}-{lease}" if self._auto_revoke else f"l{self._name}"

    def _ask(self, request: Request, on_done: Callable[[Any, Exception | None], None] = lambda *answer: None) -> None:
        self._core.submit(request, self._shared.scheduler.now_us / 1_000_000 + ANSWER_S, on_done)

    def _check_end(self, kept: KeptLease) -> None:
        shared = self._shared
        ended_us = shared.invariants.committed_us[shared.invariants.reference.ended_leases[kept.id] - 1]
        early_us = int(self._held_until_s * 1_000_000) - ended_us
        allowed_us = ROUNDING_US + (int(1_000_000 * kept.ttl * (1 - 1 / FASTEST_CLOCK)) if self._drifts else 0)
        if early_us > allowed_us and not self._is_revoked:
            what = f"{self._name}'s lease {kept.id} of {kept.ttl} s ended {early_us} us early"
            raise Violation("a lease lasts as long as was promised", what)
