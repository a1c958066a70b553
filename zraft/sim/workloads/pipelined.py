"""A client that starts writes without waiting for earlier ones, and checks how often and in which order they apply."""

import heapq
from functools import partial
from math import inf
from typing import Any

from zraft.checker.history import RecordedOperation
from zraft.client import leases, requests, txn
from zraft.client.requests import Request
from zraft.errors import InvalidRequest, OutcomeUnknown
from zraft.protocol.codec import Op, encode_command
from zraft.protocol.kinds import RequestKind
from zraft.protocol.levels import LEVEL_2, LEVEL_6
from zraft.protocol.wire.clients import pack_requests, pack_responses, unpack_responses
from zraft.sim.network import SimNetwork
from zraft.sim.shared import Shared
from zraft.sim.violation import Violation
from zraft.sim.workloads.clients import PendingOperation, SimClient

PATIENT_SHARE = 0.8  # the fraction of calls without a timeout, which would end a deadlock and so hide it
CANCELED_SHARE = 0.1
RENEWAL_SHARE = 0.15  # the fraction of writes that a renewal accompanies
SPLIT_SHARE = 0.5  # the fraction of frames whose responses arrive one by one
SERIES = 4  # the mean number of bursts that follow each other closely
MAX_OPEN = 16
UNUSED = 1 << 62  # as a lease id and as a sequence number
ONCE = "a call is applied once"
IN_ORDER = "a client's writes are applied in order"


class PipelinedClient(SimClient):
    """Each write sets one key to its number. So the committed changes alone show what was applied, and in which order.

    The order is promised for the writes that start at feature level 6, if the client `is_ordered` (writes-in-order).
    """

    def __init__(self, shared: Shared, network: SimNetwork, name: str, is_ordered: bool = True) -> None:
        super().__init__(shared, network, name, watches=False, holds_leases=False, is_ordered=is_ordered)
        self._is_ordered = is_ordered
        self._key = f"{name}/number".encode()
        self._applied: set[int] = set()
        self._rejected: set[int] = set()  # the writes that were reported as not applied
        self._promised: set[int] = set()  # the writes that no later one may overtake
        self._highest = 0  # of `_applied`
        self._checked = 0  # how many committed changes `_applied` covers

    def move(self, shared: Shared, network: SimNetwork) -> None:
        super().move(shared, network)
        self._checked = 0

    def has_written_since(self, time_us: int) -> bool:
        """Also requires that no older call is left, because newer calls must not starve it."""
        is_starving = any(each.called_us <= time_us for each in self.open_operations.values())
        return super().has_written_since(time_us) and not is_starving

    def whole_history(self) -> list[RecordedOperation]:
        return []

    def take(self, node: str, frame: bytes) -> None:
        """A node may end a frame after any response, so the client must not depend on the next one."""
        frontend_id, responses = unpack_responses(frame)
        if len(responses) < 2 or self._rng.random() >= SPLIT_SHARE:
            return super().take(node, frame)
        for response in responses:
            super().take(node, pack_responses(frontend_id, [response]))
            self._run(self._next_run_us)

    def _schedule_next(self) -> None:
        """The next burst goes in the same frame, or while this one is in flight, or after a pause."""
        rng = self._rng
        is_last = rng.random() < 1 / SERIES
        longest_us = SERIES * self._options.think_ms * 2000 if is_last else rng.choice([0, self._options.delay_us[1]])
        heapq.heappush(self._ready_us, self._scheduler.now_us + rng.randint(0, longest_us))

    def _start_operation(self, now: float, burst: list[int]) -> None:
        burst[0] -= 1
        if not burst[0]:
            self._schedule_next()
        if len(self.open_operations) >= MAX_OPEN:
            return
        rng, now_us, level = self._rng, self._scheduler.now_us, self._shared.invariants.reference.level
        self._written += 1
        number = self._written
        if self._is_ordered and level >= LEVEL_6:
            self._promised.add(number)
        request = self._draw_write(str(number)) if level >= LEVEL_2 else requests.set_key(self._key, str(number))
        timeout_ms = rng.randint(*rng.choice([(1, 20), self._options.client_timeout_ms]))
        deadline = inf if rng.random() < PATIENT_SHARE else now + timeout_ms / 1000
        call = self._core.submit(request, deadline, partial(self._on_written, number))
        self.open_operations[number] = PendingOperation("set", "", (), now_us, 0, [call])
        if rng.random() < CANCELED_SHARE:
            self._scheduler.at(now_us + rng.randrange(rng.choice([2_000, 50_000])), self._cancel, number)
        if rng.random() < RENEWAL_SHARE:  # it takes a sequence number and may overtake, even if its lease is unknown
            self._core.submit(leases.renew(UNUSED), now + timeout_ms / 1000, lambda value, error: None)
        if rng.random() < self._options.evictions and now_us < self._options.faults_ms * 1000:
            self._evict_session()

    def _draw_write(self, value: str) -> Request:
        if self._rng.random() < 0.5:
            return requests.set_key(self._key, value)
        return txn.transaction(txn.txn(then=[txn.put(self._key, value)]))

    def _evict_session(self) -> None:
        """Close the session without telling the client, because only the small limits make one expire within a run."""
        if (session := self._core._outbox.session) is not None:
            frame = pack_requests([(1, RequestKind.WRITE, encode_command(session.id, UNUSED, 0, Op.CLOSE_SESSION))])
            for node in filter(self._network.leads, self._shared.names):
                self._shared.counts["sessions-evicted"] += 1
                self._network.deliver(node, "frontend", "clients", (b"evictor", frame))

    def _cancel(self, number: int) -> None:
        if number in self.open_operations:
            self._shared.counts["writes-canceled"] += 1
            self._core.cancel(self.open_operations[number].calls[0])
            self._on_written(number, None, OutcomeUnknown("canceled"))
            self._wake()

    def _on_written(self, number: int, value: Any, error: Exception | None) -> None:
        called_us = self.open_operations.pop(number).called_us
        self.unrecorded += 1
        self._shared.trace.event(self._scheduler.now_us, f"{self.name} write {number} -> {error or 'ok'}")
        if isinstance(error, InvalidRequest):
            raise Violation("a valid call is not rejected", f"{self.name}'s write {number}: {error}")
        if error is not None and not isinstance(error, OutcomeUnknown):
            self._rejected.add(number)
        self.check_changes()
        if error is None:
            if number not in self._applied:
                raise Violation(ONCE, f"{self.name}'s write {number} was acknowledged, but is not in the log")
            self.acknowledged += 1
            self._acknowledged_write_us = max(self._acknowledged_write_us, called_us)

    def check_changes(self) -> None:
        """Check the changes that have been committed since the last call."""
        changes = self._shared.invariants.reference.changes
        for number in (int(each.value or 0) for each in changes[self._checked :] if each.key == self._key):
            if number in self._applied:
                raise Violation(ONCE, f"{self.name}'s write {number} was applied twice")
            if number in self._promised and number < self._highest:
                raise Violation(IN_ORDER, f"{self.name}'s write {number} was applied after its write {self._highest}")
            self._shared.counts["writes-in-order"] += number in self._promised
            self._applied.add(number)
            self._highest = max(self._highest, number)
        self._checked = len(changes)
        if both := self._applied & self._rejected:
            raise Violation(ONCE, f"{self.name}'s write {min(both)} was applied, but its error says that it was not")
