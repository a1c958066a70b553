"""One delivery of a job to a worker, from its claim to its end.

A delivery begins as `HELD`, and changes its state only once: the first thread to record an end decides. So a holder
that has seen its item as lost never sees it as held or settled again.

The claim is separate from the state. It can survive a loss, as after an outage, and then `done` still succeeds. It is
dropped when it ends, or an old item would keep the lease of a later one alive.
"""

from __future__ import annotations

import logging
import os
import re
from collections.abc import Awaitable, Callable
from enum import Enum, auto

from zraft.client.adapters import abandon, full_key, note_deleted
from zraft.client.txn import Comparison, Held, Operation, delete, key, put, txn
from zraft.errors import OutcomeUnknown, QuotaExceeded, ZraftError
from zraft.protocol.key_layout import ITEMS
from zraft.recipes.queue.claimer import Claim, Claimer, Release
from zraft.recipes.queue.layout import DEAD, Layout, deliveries, id_text, with_deliveries
from zraft.recipes.queue.retries import RetryPolicy

log = logging.getLogger("zraft.recipes.queue")


class State(Enum):
    HELD = auto()
    SETTLED = auto()  # its holder has acknowledged it or given it back
    WITHDRAWN = auto()  # `work` has taken it away from its handler
    LOST = auto()  # its claim has ended, or may have expired


class Delivery:
    """The methods that end the claim return whether it still existed. If not, they have changed nothing."""

    def __init__(self, layout: Layout, policy: RetryPolicy, claimer: Claimer, claim: Claim) -> None:
        self._layout = layout
        self._policy = policy
        self._claimer = claimer
        self._claim: Claim | None = claim
        self._ends: list[State] = []  # a list, because appending is atomic
        self._fence = full_key(claim.lease, claim.key)
        self._pid = os.getpid()
        self._name = claim.entry.key.removeprefix(layout.items)
        self._unknown: str | None = None  # the error of a request that may have ended the claim
        self.entry = claim.entry
        self.id = id_text(self._name)
        self.attempts = deliveries(claim.entry) + 1
        self.token = claim.token

    def __str__(self) -> str:
        return f"job {self.id} of queue {self._layout.name.decode(errors='replace')!r}"

    @property
    def state(self) -> State:
        claim = self._claim
        if not self._ends and claim is not None and claim.lease.lost:
            self._ends.append(State.LOST)
        return self._ends[0] if self._ends else State.HELD

    @property
    def is_lost(self) -> bool:
        return self.state in (State.WITHDRAWN, State.LOST)

    @property
    def has_claim(self) -> bool:
        return self._claim is not None

    @property
    def is_inherited(self) -> bool:
        """Whether this process is a forked child of the one that holds the claim."""
        return self._pid != os.getpid()

    @property
    def held(self) -> Comparison:
        # Revisions can repeat in a cluster that has replaced this one, so a lost claim must never match again.
        token = self.token if self.state is State.HELD else -1
        return Held(self._fence.create_revision == token, lambda: self.is_lost, self._on_rejected)

    def _on_rejected(self) -> None:
        claim = self._claim
        if claim is not None:
            note_deleted(claim.lease, self.token)

    def withdraw(self) -> Delivery | None:
        """Take the claim from its holder, and return a new delivery that can end it, unless it has ended."""
        self._ends.append(State.WITHDRAWN)
        claim = self._claim
        self._claim = None
        return None if claim is None else Delivery(self._layout, self._policy, self._claimer, claim)

    async def acknowledge(self) -> bool:
        return (await self._end(self._claimer.release, [delete(self.entry.key)])).was_held

    async def acknowledge_and_claim(self) -> Release:
        return await self._end(self._claimer.release_and_claim, [delete(self.entry.key)])

    async def fail(self, delay: float | None = None) -> bool:
        """Schedule a retry, by default after the policy's delay, or move the job to the dead letters."""
        if self._policy.is_exhausted(self.attempts):
            dead_key = self._layout.name + DEAD + ITEMS + self._layout.new_name()
            was_held = await self._replace([put(dead_key, self.entry.value)])
            if was_held:
                log.warning("moved a queue item to %r after %d attempts", dead_key, self.attempts)
            return was_held
        if delay is None:
            delay = self._policy.delay_after(self.attempts)
        if self.attempts == 1 and not delay:
            return (await self._end(self._claimer.release, [])).was_held
        try:
            return await self._move_to_end(delay)
        except QuotaExceeded:  # a delay needs space, and without one the queue can still drain
            return await self._move_to_end(0.0)

    async def put_back(self) -> None:
        """Undo this delivery. If the request fails, the claim expires."""
        # A version cannot decrease, so the item needs a new key. The old due time keeps its position.
        name = self._layout.new_name()
        if due := re.match(rb"[0-9a-f]{16}-", self._name):
            name = due[0] + name[due.end() :]
        try:
            await self._replace([put(self._layout.items + with_deliveries(name, self.attempts - 1), self.entry.value)])
        except ZraftError as error:
            self._abandon()
            log.warning("%s could not be put back, so this attempt may count: %s", self, error)

    async def give_up(self) -> None:
        """Let other workers have the job if it still has its claim, because nobody is going to end that."""
        claim = self._claim
        if claim is not None:
            await self._claimer.revoke([claim.lease])

    def warn_of_loss(self) -> None:
        """Explain why a finished job was not acknowledged."""
        if self._unknown is not None:
            log.warning("%s may run again, because its outcome could not be recorded: %s", self, self._unknown)
            return
        log.warning(
            "%s finished after its claim was lost, so it was not acknowledged and may run again; likely causes: "
            "a blocked event loop, a call that held the GIL, or an outage, for longer than the queue's ttl",
            self,
        )

    async def _move_to_end(self, delay: float) -> bool:
        name = with_deliveries(self._layout.new_name(delay), self.attempts)
        writes = self._layout.insertion(name, self.entry.value, delay)
        return await self._replace([put(each, value, ttl=ttl) for each, value, ttl in writes])

    async def _replace(self, insert: list[Operation]) -> bool:
        # The comparison keeps an item that an operator has deleted from coming back.
        replacement = txn([key(self.entry.key).version > 0], then=[delete(self.entry.key), *insert])
        return (await self._end(self._claimer.release, [replacement])).was_held

    async def _end(
        self, release: Callable[[Claim, list[Operation]], Awaitable[Release]], operations: list[Operation]
    ) -> Release:
        claim = self._claim
        if claim is None:
            return Release(False)
        try:
            result = await release(claim, operations)
        except OutcomeUnknown as error:
            self._unknown = str(error)
            raise
        if result.was_held:
            self._ends.append(State.SETTLED)
            self._claim = None
        else:
            self._abandon()
        return result

    def _abandon(self) -> None:
        claim = self._claim
        if claim is not None:  # otherwise another thread has ended it, and its lease may have a new claim
            abandon(claim.lease)
