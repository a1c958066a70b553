"""Keeps a replica up to date with the log."""

from __future__ import annotations

import logging
import threading
from collections.abc import Callable, Iterator, Mapping
from contextlib import contextmanager, suppress
from math import inf

from zraft.client.aio import AsyncClient, AsyncWatch
from zraft.client.txn import put
from zraft.client.values import Change
from zraft.errors import Closed, Compacted, InvalidRequest, Unavailable, ZraftError
from zraft.recipes.adapters import waiting_for
from zraft.recipes.mirror import SILENCE_SECONDS
from zraft.recipes.replicated import loading
from zraft.recipes.replicated.condition import Condition
from zraft.recipes.replicated.errors import Diverged, ReplicaFailed
from zraft.recipes.replicated.layout import YES, Layout, Manifest
from zraft.recipes.replicated.model import Model, Outcome
from zraft.recipes.replicated.replica import Replica

log = logging.getLogger(__name__)

RETRY_SECONDS = 0.5
SLOW_SECONDS = 1.0


class LocalFailure(ReplicaFailed):
    """User code failed in a way that a reload may cure."""


class Follower:
    """Owns the replica. `lock` guards it, and is never held across an `await`."""

    replica: Replica
    manifest: Manifest  # the latest that is known to be published

    def __init__(self, client: AsyncClient, keys: Layout, models: Mapping[int, Model]) -> None:
        self.client = client
        self.keys = keys
        self.models = models
        self.waiting = waiting_for(client)
        self.lock = threading.RLock()
        self.changed = Condition(self.waiting)
        self.is_valid = False
        self.head = 0
        self.outage: ZraftError | None = None
        self.failure: ZraftError | None = None
        self.outcomes: dict[bytes, list[Outcome]] = {}
        """The lists to fill when the entries with these keys are applied."""
        self._watch: AsyncWatch | None = None
        self._failed_at = -1

    def check(self) -> None:
        """Raise the error that stopped this replica, if any."""
        if self.failure is not None:
            raise type(self.failure)(f"{self.keys.title}: {self.failure}") from self.failure.__cause__

    def deadline(self) -> float:
        return self.waiting.now() + self.client._timeout

    async def wait(self, predicate: Callable[[], object], deadline: float = inf) -> bool:
        """Return whether `predicate` held by the deadline. Raises if the replica stops."""
        in_time = await self.changed.wait(lambda: self.failure or predicate(), deadline)
        self.check()
        return in_time

    async def sleep(self, seconds: float) -> None:
        await self.changed.wait(lambda: self.failure, self.waiting.now() + seconds)

    async def read_head(self) -> int:
        head = await self.client.get_entry(self.keys.head)
        if head is None or head.create_revision != self.keys.created:
            raise ReplicaFailed(f"{self.keys.title}: {loading.DELETED}")
        return head.version - 1

    async def catch_up(self) -> None:
        """Wait until the replica includes every command that was committed before this call."""
        self.check()
        deadline = self.deadline()
        head = await self.read_head()
        self.head = max(self.head, head)
        if not await self.wait(lambda: self.is_valid and self.replica.position >= head, deadline):
            raise Unavailable(f"{self.keys.title}: timed out at position {self.replica.position} of {head}")

    async def load(self, verify: bool = True) -> None:
        """Catch up by reading keys, and watch from there."""
        position, revision = (self.replica.position, self.replica.revision) if self.is_valid else (None, 0)
        status, data, entries = await loading.load(self.client, self.keys, position, revision)
        self.head = max(self.head, status.position)
        with self._updating():
            if data is not None:
                self.replica = Replica(self.models, status.manifest, data)
            for entry in entries:
                self.apply(entry.key, entry.value, entry.mod_revision, verify)
            self._published(status.manifest)
        self._watch = await self.client.watch(self.keys.live, prefix=True, since=status.revision)

    def apply(self, key: bytes, entry: bytes, revision: int, verify: bool = True) -> None:
        replica = self.replica
        if revision <= replica.revision:
            return
        started, earlier_error = self.waiting.now(), replica.checkpoint_error
        outcomes = replica.apply(entry, revision, verify)
        self.outcomes.pop(key, []).extend(outcomes)
        if (seconds := self.waiting.now() - started) > SLOW_SECONDS:
            log.warning("%s: applying entry %d took %.1f s", self.keys.title, replica.position, seconds)
        if replica.checkpoint_error not in (None, earlier_error):
            log.error("%s: checkpoint failed: %s", self.keys.title, replica.checkpoint_error)

    def _published(self, manifest: Manifest) -> None:
        self.replica.verify(manifest.position, manifest.running_hash)
        self.manifest = manifest

    @contextmanager
    def _updating(self) -> Iterator[None]:
        """Hide the replica from queries during an update, and until it is reloaded if the update fails."""
        with self.lock:
            self.is_valid = False
            try:
                yield
            except ReplicaFailed:
                raise
            except (Exception, SystemExit) as error:
                raise LocalFailure(f"applying the log raised {error!r}: fix the class or its environment") from error
            self.is_valid = True
        self.changed.notify()

    async def run(self) -> None:
        while self.failure is None:
            try:
                await (self.load() if self._watch is None else self._follow(self._watch))
                self.outage = None
            except Compacted as error:
                if error.cluster:
                    raise ReplicaFailed(loading.DELETED) from error
                await self._unwatch()
            except LocalFailure as error:
                if self.replica.position <= self._failed_at:
                    raise
                log.warning("%s is reloading: %s", self.keys.title, error)
                self._failed_at = self.replica.position
                await self._unwatch()
            except (Closed, InvalidRequest, ReplicaFailed):
                raise
            except ZraftError as error:
                self.outage = error
                await self.sleep(RETRY_SECONDS)

    async def _follow(self, watch: AsyncWatch) -> None:
        batch = await watch.next_batch(SILENCE_SECONDS)
        if batch is None:
            raise Unavailable(f"no response from the cluster for {SILENCE_SECONDS:g} s")
        with self._updating():
            head = self.replica.position
            for change in batch.changes:
                self._handle(change)
                if change.key == self.keys.head:
                    head = change.version - 1
            if head != self.replica.position:
                raise LocalFailure(f"the log has {self.replica.position} entries, but its head counts {head}")

    def _handle(self, change: Change) -> None:
        keys = self.keys
        if change.value is None:
            if change.key == keys.head:
                raise ReplicaFailed(loading.DELETED)
        elif change.key.startswith(keys.log) or change.key == keys.request:
            self.apply(change.key, change.value, change.revision)
        elif change.key == keys.manifest:
            self._published(Manifest.decode(change.value))
        elif change.key == keys.diverged and change.value == YES:
            raise Diverged(loading.DIVERGED)

    async def _unwatch(self) -> None:
        watch, self._watch = self._watch, None
        if watch is not None:
            await watch.close()

    async def stop(self, failure: ZraftError) -> None:
        """Stop all workers, and fail all calls. A divergence that was detected here stops the other replicas too."""
        if self.failure is None and isinstance(failure, Diverged) and str(failure) != loading.DIVERGED:
            with suppress(ZraftError):  # for example with read-only credentials
                await self.client.txn(self.keys.writable(), [put(self.keys.diverged, YES)])
        self.failure = self.failure or failure
        self.changed.notify()
        await self._unwatch()
