"""A client whose concurrent transactions return more than one log entry may, and more than its session may cache."""

from __future__ import annotations

from collections import Counter
from functools import partial
from math import inf
from typing import Any

from zraft.chaos.checker.history import RecordedOperation
from zraft.client import txn
from zraft.errors import InvalidRequest, OutcomeUnknown
from zraft.sim.network import SimNetwork
from zraft.sim.options import LARGE_VALUE_BYTES
from zraft.sim.shared import Shared
from zraft.sim.violation import Violation
from zraft.sim.workloads.clients import PendingOperation, SimClient

PATIENT_SHARE = 0.8  # the fraction of calls without a timeout, which would end a deadlock and so hide it
CANCELED_SHARE = 0.1
ONCE = "a call is applied once"


class LargeResultsClient(SimClient):
    """Each transaction writes a unique token. The committed tokens show how often it was applied."""

    def __init__(self, shared: Shared, network: SimNetwork, name: str) -> None:
        super().__init__(shared, network, name, watches=False, holds_leases=False)
        self._token_key = f"{name}/token".encode()
        self._applied: Counter[bytes | None] = Counter()
        self._rejected: set[bytes] = set()  # the tokens of calls that were reported as not applied
        self._checked = 0  # how many committed changes `_applied` covers

    def has_written_since(self, time_us: int) -> bool:
        """Also requires that no older call is left, because newer calls must not starve it."""
        is_starving = any(each.called_us <= time_us for each in self.open_operations.values())
        return super().has_written_since(time_us) and not is_starving

    def whole_history(self) -> list[RecordedOperation]:
        return []

    def _start_operation(self, now: float, burst: list[int]) -> None:
        rng = self._rng
        self._written += 1
        number = self._written
        large_key = f"{self.name}/large{rng.randrange(2)}"
        operations = [txn.put(self._token_key, self._token(number))]
        if rng.random() < 0.2:
            operations.append(txn.put(large_key, b"." * rng.randint(LARGE_VALUE_BYTES // 2, LARGE_VALUE_BYTES)))
        if rng.random() < 0.8:
            operations.append(txn.get(large_key))
        timeout = inf if rng.random() < PATIENT_SHARE else rng.randint(*self._options.client_timeout_ms) / 1000
        request = txn.transaction(txn.txn(then=operations))
        call = self._core.submit(request, now + timeout, partial(self._on_done, number, burst))
        self.open_operations[number] = PendingOperation("txn", large_key, (), self._scheduler.now_us, 0, [call])
        if rng.random() < CANCELED_SHARE:
            self._scheduler.at(self._scheduler.now_us + rng.randrange(50_000), self._cancel, number, burst)

    def _token(self, number: int) -> bytes:
        return f"{self.name}:{number}".encode()

    def _cancel(self, number: int, burst: list[int]) -> None:
        if number in self.open_operations:
            self._core.cancel(self.open_operations[number].calls[0])
            self._on_done(number, burst, None, OutcomeUnknown("canceled"))
            self._wake()

    def _on_done(self, number: int, burst: list[int], value: Any, error: Exception | None) -> None:
        called_us = self.open_operations.pop(number).called_us
        token = self._token(number)
        self._shared.trace.event(self._scheduler.now_us, f"{self.name} txn {number} -> {error or 'ok'}")
        if isinstance(error, InvalidRequest):
            raise Violation("a valid call is not rejected", f"{token!r}: {error}")
        if error is not None and not isinstance(error, OutcomeUnknown):
            self._rejected.add(token)
        self._check_tokens()
        if error is None:
            if not self._applied[token]:
                raise Violation(ONCE, f"{token!r} was acknowledged, but is not in the log")
            self.acknowledged += 1
            self._acknowledged_write_us = max(self._acknowledged_write_us, called_us)
        burst[0] -= 1
        if not burst[0]:
            self._schedule_next()

    def _check_tokens(self) -> None:
        changes = self._shared.invariants.reference.changes
        self._applied.update(change.value for change in changes[self._checked :] if change.key == self._token_key)
        self._checked = len(changes)
        for token, count in self._applied.items():
            if count > 1:
                raise Violation(ONCE, f"{token!r} was applied {count} times")
            if token in self._rejected:
                raise Violation(ONCE, f"{token!r} was applied, but its error says that it was not")
