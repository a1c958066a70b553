"""Appends commands to the log. Calls that arrive while a transaction is in flight share the next entry."""

from __future__ import annotations

import logging
import threading
from collections import deque
from collections.abc import Callable
from copy import copy
from dataclasses import dataclass, field

from zraft.client.txn import key, put
from zraft.errors import InvalidRequest, OutcomeUnknown, QuotaExceeded, Unavailable, ZraftError
from zraft.recipes.replicated.errors import ResultLost
from zraft.recipes.replicated.follower import Follower
from zraft.recipes.replicated.layout import Entry, head_value
from zraft.recipes.replicated.loading import read_status
from zraft.recipes.replicated.model import Outcome
from zraft.recipes.replicated.reserve import placeholder

log = logging.getLogger(__name__)

MAX_CALL_BYTES = 1_000_000
BATCH_BYTES = 64 * 1024
GRACE_SECONDS = 0.25
"""Callers outwait their transaction, whose error says whether it may have been applied."""


class Superseded(ZraftError):
    """The object was upgraded first, so the entry was not appended."""


@dataclass
class Batch:
    """The calls of one entry, and its progress."""

    version: int
    deadline: float
    upgrade_to: int = 0
    calls: list[bytes] = field(default_factory=list)
    size: int = 0
    key: bytes = b""
    revision: int = 0
    error: ZraftError | None = None
    outcomes: list[Outcome] = field(default_factory=list)


class Appender:
    def __init__(self, follower: Follower, on_full: Callable[[], None]) -> None:
        self._follower = follower
        self._on_full = on_full
        self._lock = threading.RLock()
        self._queue: deque[Batch] = deque()
        self._writer = 0
        self._sequence = 0

    async def call(self, version: int, call: bytes) -> Outcome:
        """Append a call for this class version, and wait until the replica has applied it in log order."""
        if len(call) > MAX_CALL_BYTES:
            raise InvalidRequest(f"a command is limited to {MAX_CALL_BYTES} bytes, not {len(call)}: split it")
        deadline = self._follower.deadline()
        with self._lock:
            batch = self._queue[-1] if self._queue else None
            if batch is None or not self._fits(batch, version, call, deadline):
                self._queue.append(batch := Batch(version, deadline))
            index = len(batch.calls)
            batch.calls.append(call)
            batch.size += len(call)
        if not index:
            self._follower.changed.notify()
        await self._wait(batch)
        if not batch.outcomes:
            reason = self._follower.failure or "this replica fell behind"
            raise ResultLost(f"{self._follower.keys.title}: the command was committed, but has no result: {reason}")
        return batch.outcomes[index]

    @staticmethod
    def _fits(batch: Batch, version: int, call: bytes, deadline: float) -> bool:
        is_compatible = batch.version == version and bool(batch.calls)
        return is_compatible and batch.size + len(call) <= BATCH_BYTES and deadline - batch.deadline < GRACE_SECONDS

    async def checkpoint(self, version: int, upgrade_to: int = 0) -> None:
        """Append an entry without calls, at which replicas take a checkpoint after the upgrade, if any."""
        with self._lock:
            self._queue.append(batch := Batch(version, self._follower.deadline(), upgrade_to))
        self._follower.changed.notify()
        await self._wait(batch)

    async def _wait(self, batch: Batch) -> None:
        """Wait for the outcomes. Raises unless the entry is known to be committed."""
        follower = self._follower

        def is_settled() -> object:
            if batch.outcomes or batch.error:
                return True
            if batch.revision:
                return follower.failure or (follower.is_valid and follower.replica.revision >= batch.revision)
            return follower.failure and not batch.key

        await follower.changed.wait(is_settled, batch.deadline + GRACE_SECONDS)
        if batch.outcomes or batch.revision:
            return
        with self._lock:
            if not batch.key:
                follower.check()
                batch.error = batch.error or Unavailable(f"{follower.keys.title}: timed out before sending the command")
        raise copy(batch.error) or OutcomeUnknown(f"{follower.keys.title}: timed out; the command may be applied")

    async def run(self) -> None:
        follower = self._follower
        sent: deque[Batch] = deque()
        while await follower.wait(lambda: self._queue):
            with self._lock:
                batch = self._queue.popleft()
            try:
                await self._send(batch)
            except ZraftError as error:
                is_unsent = isinstance(error, OutcomeUnknown) and not batch.key
                batch.error = (
                    Unavailable(f"{follower.keys.title}: no response from the cluster") if is_unsent else error
                )
                if isinstance(error, QuotaExceeded):
                    self._on_full()
            follower.changed.notify()
            sent.append(batch)
            while sent and (sent[0].outcomes or sent[0].deadline + GRACE_SECONDS < follower.waiting.now()):
                follower.outcomes.pop(sent.popleft().key, None)

    async def _send(self, batch: Batch) -> None:
        follower, keys = self._follower, self._follower.keys
        if not self._writer:
            result = await follower.client.txn(keys.writable(), [put(keys.ids, b"")])
            if not result.succeeded:
                raise await self._rejection(batch)
            self._writer = result.revision
        with follower.lock:
            replica = follower.replica
            # An entry that failed halfway may have left a hash that belongs to no position.
            position = replica.position if follower.is_valid else -1
            entry = Entry(position, replica.running_hash, batch.calls, batch.upgrade_to).encode()
        with self._lock:
            follower.check()
            timeout = batch.deadline - follower.waiting.now()
            if batch.error or timeout <= 0:
                return
            self._sequence += 1
            entry_id = b"%x-%x" % (self._writer, self._sequence)
            batch.key = keys.log + entry_id
        follower.outcomes[batch.key] = batch.outcomes
        conditions = [*keys.writable(), key(keys.head).value == head_value(batch.version)]
        if batch.calls:  # other entries lead to a checkpoint, so a full log accepts them
            conditions.append(key(keys.head).version < follower.manifest.max_position)
        writes = [
            put(batch.key, entry),
            put(keys.reserve + entry_id, placeholder(entry)),
            put(keys.head, head_value(batch.upgrade_to or batch.version)),
        ]
        result = await follower.client.txn(conditions, writes, timeout=timeout)
        if not result.succeeded:
            follower.outcomes.pop(batch.key, None)
            batch.key = b""
            raise await self._rejection(batch)
        self._committed(batch.key, entry, result.revision)
        batch.revision = result.revision

    def _committed(self, key: bytes, entry: bytes, revision: int) -> None:
        """The entry must not be applied here: entries of other replicas may precede it."""
        log.debug("%r (%d bytes) was committed at revision %d", key, len(entry), revision)

    async def _rejection(self, batch: Batch) -> ZraftError:
        follower = self._follower
        await read_status(follower.client, follower.keys)  # raises if the object has diverged or is deleted
        await follower.catch_up()
        if follower.replica.model.version != batch.version:
            return Superseded()
        reason = follower.replica.checkpoint_error or "retry later"
        return Unavailable(f"{follower.keys.title}: the log is full until a checkpoint succeeds: {reason}")
