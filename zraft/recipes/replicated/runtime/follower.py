"""Keeps a replica up to date with the log."""

from __future__ import annotations

import logging
import threading
from collections.abc import Callable, Iterator, Mapping
from contextlib import contextmanager, suppress
from itertools import groupby
from math import inf

from zraft.client.txn import Comparison, key, put
from zraft.client.values import Change, KeyValue
from zraft.errors import Unavailable, ZraftError
from zraft.protocol.rejections import Reason, reason_of
from zraft.recipes.adapters import RecipeClient, RecipeWatch
from zraft.recipes.replicated.errors import Diverged, ReplicaFailed
from zraft.recipes.replicated.machine.code import is_comparable
from zraft.recipes.replicated.machine.model import Model
from zraft.recipes.replicated.machine.outcome import Outcome, detached
from zraft.recipes.replicated.machine.records import Checksum, CommandEntry, Manifest, Schema
from zraft.recipes.replicated.machine.replica import LocalFailure, Place, Replica
from zraft.recipes.replicated.runtime.workers import Notifier
from zraft.recipes.replicated.store import loading
from zraft.recipes.replicated.store.layout import LOADING, YES, Layout, code_of
from zraft.recipes.replicated.store.loading import skips_in

log = logging.getLogger(__name__)

SLOW_SECONDS = 1.0


class Overruled(ZraftError):
    """The log says that a call has failed, although it succeeded here. The replica must be loaded again."""


class Restored(ZraftError):
    """The object now has another history, from a backup or a dump."""


class Evidence:
    """How far the state is known to be the one that callers were told about, as positions in the log.

    Attributes:
        applied: The highest that has been applied here, also by a replica that was discarded since.
        acknowledged: The last entry whose outcomes went to callers in this process.
        verified: Up to here the state is confirmed by a checkpoint or a checksum.
        foreign: The last entry whose caller ran other code, or another version of Python.
        edited: The last entry whose caller is known to have run other code.
    """

    def __init__(self) -> None:
        self.applied = self.acknowledged = 0
        self.verified = self.foreign = self.edited = 0

    def restart(self, position: int) -> None:
        """Start from the checkpoint at this position."""
        self.verified, self.foreign, self.edited = position, 0, 0

    def record(self, position: int, code: bytes, own_code: bytes) -> None:
        self.applied = max(self.applied, position)
        if code and code != own_code:
            self.foreign = position
            if is_comparable(code):
                self.edited = position

    def verify(self, position: int) -> None:
        self.verified = max(self.verified, position)

    @property
    def is_confirmed(self) -> bool:
        """Whether all entries since the last verification came from the same code."""
        return self.foreign <= self.verified

    @property
    def is_recorded(self) -> bool:
        """Whether a checksum or checkpoint covers all that was acknowledged here."""
        return self.acknowledged <= self.verified

    @property
    def is_bystander(self) -> bool:
        """Whether a disagreement can only concern the commands of other processes."""
        return not self.acknowledged or (self.is_recorded and not self.is_confirmed)

    @property
    def may_publish(self) -> bool:
        """A process that has only watched other code must not make its own state the official one."""
        return self.is_confirmed or not self.is_recorded


class Follower:
    """Owns the replica. `lock` guards it, and is never held across an `await`.

    Attributes:
        is_valid: Whether the replica can be read.
        is_stalled: Whether the next entry has a call that fails here.
        restores: How often the object's history was replaced. `is_restoring` holds until the new one is loaded.
        outcomes: The lists to fill when the entries with these keys are applied.
        errors: What the calls that are to be skipped have raised here.
    """

    replica: Replica
    manifest: Manifest  # the latest that is known to be published

    def __init__(self, client: RecipeClient, keys: Layout, models: Mapping[int, Model]) -> None:
        self.client = client
        self.keys = keys
        self.models = models
        self.waiting = client.waiting
        self.lock = threading.RLock()
        self.changed = Notifier(self.waiting)
        self.evidence = Evidence()
        self.is_valid = self.is_stalled = self.is_restoring = False
        self.head = self.restores = 0
        self.outage: ZraftError | None = None
        self.failure: ZraftError | None = None
        self.outcomes: dict[bytes, list[Outcome]] = {}
        self.errors: dict[Place, BaseException] = {}
        self.last_key = b""
        self.watch: RecipeWatch | None = None

    # ---- for callers and workers -----------------------------------------------------------------------------------

    def check(self) -> None:
        """Raise the error that stopped this replica, if any."""
        if self.failure is not None:
            raise type(self.failure)(f"{self.keys.title}: {self.failure}") from self.failure.__cause__

    def deadline(self) -> float:
        return self.waiting.now() + self.client.timeout

    async def wait(self, predicate: Callable[[], object], deadline: float = inf) -> bool:
        """Return whether `predicate` held by the deadline. Raises if the replica stops."""
        in_time = await self.changed.wait(lambda: self.failure or predicate(), deadline)
        self.check()
        return in_time

    async def sleep(self, seconds: float) -> None:
        await self.changed.wait(lambda: self.failure, self.waiting.now() + seconds)

    async def read_head(self) -> int:
        """Return the position of the last entry. After a restore, first wait for the replica to be reloaded."""
        deadline = self.deadline()
        while await self.wait(lambda: not self.is_restoring, deadline):
            with self.lock:
                restores, position = self.restores, self.replica.position if self.is_valid else 0
            head = await self.client.get_entry(self.keys.head)
            if head is None or head.create_revision != self.keys.created:
                if not await self._wait_for_restore(restores, deadline):
                    raise ReplicaFailed(f"{self.keys.title}: {loading.DELETED}")
            elif self._follows(head, position) and restores == self.restores and not self.is_restoring:
                return head.version - 1
            elif not await self._wait_for_restore(restores, deadline):
                break
        raise Unavailable(f"{self.keys.title} was restored, and is reloading: retry later")

    async def _wait_for_restore(self, restores: int, deadline: float) -> bool:
        return await self.wait(lambda: self.is_restoring or self.restores != restores, deadline)

    def _follows(self, head: KeyValue, position: int) -> bool:
        """Return False if the head belongs to a restored object, of which the watch has yet to learn."""
        with self.lock:
            is_same_place = self.is_valid and 0 < self.replica.position == head.version - 1
            return head.mod_revision == self.replica.revision if is_same_place else head.version > position

    async def catch_up(self) -> int:
        """Wait until the replica includes every command that was committed before this call. Return that position."""
        self.check()
        deadline = self.deadline()
        head = await self.read_head()
        self.head = max(self.head, head)
        if not await self.wait(lambda: self.is_valid and self.replica.position >= head, deadline):
            raise Unavailable(f"{self.keys.title}: timed out at position {self.replica.position} of {head}")
        return head

    def in_history(self) -> Comparison:
        """Return a condition that fails in a restored object that lacks what this replica has applied."""
        if self.replica.position <= self.manifest.position:
            return key(self.keys.manifest).value == self.manifest.encode()
        return key(self.last_key).mod_revision == self.replica.revision

    # ---- applying the log --------------------------------------------------------------------------------------------

    async def read(self) -> loading.Loaded:
        """Read what the replica lacks."""
        position, revision = (self.replica.position, self.replica.revision) if self.is_valid else (None, 0)
        return await loading.load(self.client, self.keys, position, revision)

    async def load(self, verify: bool = True) -> None:
        """Catch up by reading keys, and watch from there."""
        loaded = await self.read()
        self.replay(loaded, verify)
        self.is_stalled = self.is_restoring = False
        self.watch = await self.client.watch(self.keys.live, prefix=True, since=loaded.status.revision)
        self.changed.notify()

    def replay(self, loaded: loading.Loaded, verify: bool, until: float = inf) -> None:
        """Apply the loaded entries up to the position `until`."""
        status = loaded.status
        self.head = max(self.head, status.position)
        with self._updating():
            if loaded.data is not None:
                self.replica = Replica(self.models, status.manifest, loaded.data, status.schemas)
                self.evidence.restart(status.manifest.position)
            for version, schema in status.schemas.items():
                self.replica.add_schema(version, schema)
            self.replica.skips |= skips_in(loaded.entries, self.replica.position)
            for entry in loaded.entries:
                if self.replica.position >= until:
                    break
                self.apply(entry.key, entry.value, entry.mod_revision, verify)
                if verify and self.replica.position == status.checksum.position:
                    self._compare(status.checksum)
            self._published(status.manifest)

    def apply(self, key: bytes, data: bytes, revision: int, verify: bool = True) -> None:
        replica, entry = self.replica, CommandEntry.decode(data)
        if revision <= replica.revision:
            return
        if overruled := replica.overruled_by(entry):
            position = min(overruled).position
            if self.evidence.acknowledged >= position:
                raise Diverged(f"a command at position {position} succeeded here, but failed on other replicas")
            self.evidence.applied = position - 1
            raise Overruled(f"a command at position {position} succeeded here, but failed for its caller")
        started, earlier_error = self.waiting.now(), replica.checkpoint_error
        outcomes = replica.apply(entry, len(data), revision, verify)
        self.last_key = key
        self.evidence.record(replica.position, code_of(key), replica.model.code)
        if (waiting := self.outcomes.pop(key, None)) is not None:
            self.evidence.acknowledged = replica.position
            waiting.extend([self._for_caller(each, index) for index, each in enumerate(outcomes)])
        if entry.skips:
            self.errors = {place: error for place, error in self.errors.items() if place not in replica.skips}
        if (seconds := self.waiting.now() - started) > SLOW_SECONDS:
            log.warning("%s: applying entry %d took %.1f s", self.keys.title, replica.position, seconds)
        if replica.checkpoint_error not in (None, earlier_error):
            log.error("%s: checkpoint failed: %s", self.keys.title, replica.checkpoint_error)

    def _for_caller(self, outcome: Outcome, index: int) -> Outcome:
        if outcome.is_skipped:
            place = Place(self.replica.position, index)
            message = f"the command at position {place.position} failed on another replica, and was not applied"
            return Outcome(error=self.errors.get(place) or Unavailable(f"{self.keys.title}: {message}"))
        return outcome

    def _compare(self, checksum: Checksum) -> None:
        if self.replica.checksum() != checksum:
            # 0.3.0 allowed a lone replica a snapshot whose order varies, such as a list made from a set.
            if not self.replica.model.has_snapshot or not self.evidence.is_confirmed:
                raise Diverged(f"replicas disagree on the state at position {checksum.position}")
            log.warning("%s: `snapshot` differs between processes: sort what comes from sets", self.keys.title)
        self.evidence.verify(checksum.position)

    def _published(self, manifest: Manifest) -> None:
        self.replica.verify(manifest.position, manifest.running_hash)
        self.evidence.verify(min(manifest.position, self.replica.position))
        self.manifest = manifest

    @contextmanager
    def _updating(self) -> Iterator[None]:
        """Hide the replica from queries during an update, and until it is reloaded if the update fails."""
        with self.lock:
            self.is_valid = False
            try:
                yield
            except (ReplicaFailed, Overruled, Restored):
                raise
            except (Exception, SystemExit) as error:
                raise LocalFailure(f"applying the log raised {error!r}") from detached(error)
            self.is_valid = True
        self.changed.notify()

    async def follow(self, watch: RecipeWatch, timeout: float) -> bool:
        """Apply the next batch of changes. Return False if none arrived in time."""
        batch = await watch.next_batch(timeout)
        if batch is None:
            return False
        with self._updating():
            for _, changes in groupby(batch.changes, key=lambda change: change.revision):
                self._handle({change.key: change for change in changes})
        return True

    def _handle(self, changes: Mapping[bytes, Change]) -> None:
        """Apply one transaction."""
        keys, values = self.keys, {name: each.value for name, each in changes.items() if each.value is not None}
        if values.get(keys.manifest) == LOADING:
            raise Restored("a dump is being loaded")
        if keys.head in changes and keys.head not in values:
            raise ReplicaFailed(loading.DELETED)
        if values.get(keys.diverged) == YES:
            raise loading.recorded_divergence()
        entries = [changes[name] for name in values if name.startswith(keys.log) or name == keys.request]
        if keys.diverged in values or not self._is_append(entries, changes.get(keys.head)):
            raise ReplicaFailed(loading.DAMAGED)
        for name in [name for name in values if name.startswith(keys.schemas)]:
            self.replica.add_schema(keys.version_of(name), Schema.decode(values[name]))
        for entry in entries:
            self.apply(entry.key, values[entry.key], entry.revision)
        if keys.manifest in values:
            manifest = Manifest.decode(values[keys.manifest])
            if not self.manifest.position < manifest.position <= self.replica.position:
                raise ReplicaFailed(loading.DAMAGED)
            self._published(manifest)
        if keys.checksum in values:
            checksum = Checksum.decode(values[keys.checksum])
            if checksum.position != self.replica.position:
                raise ReplicaFailed(loading.DAMAGED)
            if not self.evidence.is_confirmed:  # with the same code, it is not worth encoding the state
                self._compare(checksum)
            self.evidence.verify(checksum.position)

    def _is_append(self, entries: list[Change], head: Change | None) -> bool:
        """Return whether a transaction adds one new entry and counts it, or leaves the log alone."""
        if head is None or len(entries) != 1:
            return head is None and not entries
        return head.version == self.replica.position + 2 and (entries[0].version == 1 or not entries[0].value)

    async def unwatch(self) -> None:
        watch, self.watch = self.watch, None
        if watch is not None:
            await watch.close()

    async def stop(self, failure: ZraftError) -> None:
        """Stop all workers, and fail all calls."""
        if (
            self.failure is None
            and isinstance(failure, Diverged)
            and reason_of(failure) is not Reason.DIVERGENCE_RECORDED
        ):
            failure = await self._report(failure)
        self.failure = self.failure or failure
        self.changed.notify()
        await self.unwatch()

    async def _report(self, divergence: Diverged) -> Diverged:
        """Stop the other replicas too, but only if callers of this one have been told what the log contradicts."""
        if self.evidence.is_bystander:
            return Diverged(
                f"{divergence}, so only this process has stopped: run the previous code, or give the changed class "
                "a new version; if only Python or a library has changed, run `zraft-cli objects checkpoint` with "
                "the previous code"
            )
        with suppress(ZraftError):
            await self.client.txn(self.keys.writable(), [put(self.keys.diverged, YES)])
        return Diverged(f"{divergence}: make the class deterministic, and open it once with recover=True")
