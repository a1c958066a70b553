"""The operations of a replicated object, written once for threads and tasks."""

from __future__ import annotations

import logging
from collections.abc import Awaitable, Callable, Mapping, Sequence
from contextlib import suppress
from functools import partial
from typing import NamedTuple

from zraft.errors import Closed, OutcomeUnknown, QuotaExceeded, Unavailable, ZraftError
from zraft.recipes.adapters import RecipeClient
from zraft.recipes.replicated.errors import Diverged, ReplicaFailed
from zraft.recipes.replicated.machine.model import Model
from zraft.recipes.replicated.machine.outcome import Outcome
from zraft.recipes.replicated.machine.replica import Replica
from zraft.recipes.replicated.runtime.appender import Appender, Superseded
from zraft.recipes.replicated.runtime.checkpoints import RETRY_SECONDS, TAKEOVER_SECONDS, Checkpointer
from zraft.recipes.replicated.runtime.checksums import Checksums
from zraft.recipes.replicated.runtime.confirmation import MIN_CHECKPOINT_BYTES_PER_SECOND
from zraft.recipes.replicated.runtime.follower import Follower
from zraft.recipes.replicated.runtime.lifecycle import Lifecycle
from zraft.recipes.replicated.runtime.workers import Runner, Worker
from zraft.recipes.replicated.store.layout import Layout
from zraft.recipes.replicated.store.loading import request_checkpoint

log = logging.getLogger(__name__)

CHECKSUM_SECONDS = 2.0
"""How long closing waits for the commands in flight, and then for the cluster to take a checksum."""


class Progress(NamedTuple):
    """How far a replica is. A restore can lower the position, so the restores are compared first."""

    restores: int = 0
    position: int = -1


class Engine:
    """One replica with its workers, from `open` to `close`."""

    def __init__(
        self, client: RecipeClient, name: bytes, checkpoint_every: int, chunk_bytes: int, models: Mapping[int, Model]
    ) -> None:
        self._client, self._keys = client, (keys := Layout(name))
        self._title = keys.title
        self.follower = follower = Follower(client, keys, models)
        self.checkpointer = Checkpointer(client, keys, follower)
        self._checksums = Checksums(client, keys, follower)
        self._lifecycle = Lifecycle(client, keys, follower, checkpoint_every, chunk_bytes)
        self._appender = Appender(client, keys, follower, self._checksums, self.checkpointer.free_space)

    async def open(self, recover: bool, runner: Runner) -> None:
        """Load the replica. `follow` must run next."""
        try:
            await self._lifecycle.open(recover)
        except BaseException:
            await self.follower.unwatch()
            raise
        for each in (self._appender, self.checkpointer):
            worker = Worker(runner, partial(self._is_due, each.has_work), partial(self._supervise, each.step))
            self.follower.changed.listeners.append(worker.wake)
        self.follower.changed.notify()

    async def follow(self) -> None:
        await self._supervise(self._lifecycle.run)

    def _is_due(self, has_work: Callable[[], bool]) -> bool:
        return self.follower.failure is None and has_work()

    async def _supervise(self, work: Callable[[], Awaitable[None]]) -> None:
        try:
            await work()
        except Diverged:  # the follower learns of it from the log, and may resume
            await self.follower.sleep(RETRY_SECONDS)
        except ZraftError as error:
            if self.follower.failure is None and not isinstance(error, Closed):
                log.error("%s has stopped: %s", self._title, error)
            await self.follower.stop(error)
        except BaseException:
            await self.follower.stop(ReplicaFailed("a background worker was interrupted: open the object again"))
            raise

    def is_interrupted(self) -> bool:
        """Return whether this thread is inside the replica, as in a signal handler. It must not wait for a worker."""
        return any(lock._is_owned() for lock in (self.follower.lock, self._appender.lock))  # type: ignore[attr-defined]

    async def store_checksum(self) -> None:
        if not self.follower.outage:
            await self._checksums.store_last(CHECKSUM_SECONDS)

    async def close(self) -> None:
        follower = self.follower

        def is_finished() -> object:
            is_busy = self.checkpointer.has_work() and follower.replica.checkpoint
            return follower.failure or follower.outage or self.checkpointer.error or not is_busy

        try:
            if not self.is_interrupted():
                await self._appender.drain(follower.waiting.now() + CHECKSUM_SECONDS)
                await self.store_checksum()
                # Otherwise an object that only short-lived processes use would never be trimmed.
                await follower.changed.wait(is_finished, self._checkpoint_deadline())
        finally:
            await follower.stop(Closed("it is closed"))

    def _checkpoint_deadline(self) -> float:
        pending = self.follower.replica.checkpoint
        size = len(pending.data) if pending else 0
        return self.follower.deadline() + TAKEOVER_SECONDS + size / MIN_CHECKPOINT_BYTES_PER_SECOND

    async def call(self, name: str, args: Sequence[object], kwargs: Mapping[str, object]) -> Outcome:
        follower = self.follower
        deadline, newest = follower.deadline(), follower.models[max(follower.models)]
        while True:
            follower.check()
            model, head = follower.replica.model, 0
            if name not in model.commands:
                head = await follower.catch_up()  # may also reach an upgrade that adds the command
                model = follower.replica.model
            if name in model.commands:
                with suppress(Superseded):
                    return await self._appender.call(model.version, model.encode_call(name, args, kwargs), deadline)
            elif model.schema.successor == newest.version and name in newest.methods - model.methods:
                await self.upgrade()  # 0.3.0 created an object at the newest version, so programs may rely on that
            else:
                with follower.lock:  # a reload since `catch_up` may have stalled at an earlier position
                    if follower.is_valid and follower.replica.position >= head:
                        return self.query(name, args, kwargs)
                if follower.waiting.now() >= deadline:
                    raise Unavailable(f"{self._title} is reloading: retry later")

    def query(self, name: str, args: Sequence[object], kwargs: Mapping[str, object]) -> Outcome:
        with self.follower.lock:
            replica = self._readable()
            if name in replica.model.commands:
                raise TypeError(f"{replica.model.name}.{name} is a command: use `call`, not `stale`")
            return replica.model.query(replica.state, replica.model.encode_call(name, args, kwargs))

    def _readable(self) -> Replica:
        self.follower.check()
        if not self.follower.is_valid:
            raise Unavailable(f"{self._title} is reloading: retry later")
        return self.follower.replica

    async def next_change(self, seen: Progress) -> Progress | None:
        """Wait until the replica is beyond `seen`. Return None once the object is closed."""
        follower = self.follower
        try:
            await follower.wait(lambda: follower.is_valid and (follower.restores, follower.replica.position) > seen)
        except Closed:
            return None
        return Progress(follower.restores, follower.replica.position)

    async def upgrade(self) -> None:
        follower = self.follower
        new = follower.models[max(follower.models)]
        deadline = follower.deadline()
        while True:
            await follower.catch_up()
            with follower.lock:
                replica = self._readable()
                if (version := replica.model.version) == new.version:
                    break
                started = follower.waiting.now()
                extend = new.try_migration(replica.state)  # a committed migration that fails stops every replica
                deadline += follower.waiting.now() - started
            with suppress(Superseded):
                await self._appender.checkpoint(version, deadline, new.version, extend)
        await self._wait_for_checkpoint(lambda: follower.manifest.version == new.version)

    async def checkpoint(self) -> None:
        follower = self.follower
        await follower.catch_up()
        position = follower.replica.position
        while follower.manifest.position < position:  # a pending request may cover less
            await self._request_checkpoint()
        await self.checkpointer.trim(follower.manifest)

    async def finish_recovery(self) -> None:
        await self.checkpoint()
        await self._lifecycle.announce_recovery()

    async def _request_checkpoint(self) -> None:
        follower = self.follower
        if follower.replica.checkpoint_error is not None or isinstance(self.checkpointer.error, QuotaExceeded):
            # The request key may hold the failed attempt. An entry without calls makes another.
            version = follower.replica.model.version
            with suppress(Superseded, QuotaExceeded):
                await self._appender.checkpoint(version, follower.deadline())
        revision = await request_checkpoint(self._client, self._keys)
        await self._wait_for_checkpoint(lambda: follower.manifest.revision >= revision)

    async def _wait_for_checkpoint(self, is_published: Callable[[], bool]) -> None:
        follower = self.follower
        await follower.catch_up()
        deadline = self._checkpoint_deadline()
        # The replicas whose code wrote the log go first. If they are gone, the caller's request decides.
        takeover = follower.waiting.now() + TAKEOVER_SECONDS
        if not await follower.wait(lambda: is_published() or follower.evidence.may_publish, takeover):
            follower.evidence.verify(follower.replica.position)
            follower.changed.notify()
        if not await follower.wait(lambda: is_published() or follower.replica.checkpoint_error, deadline):
            raise OutcomeUnknown(f"{self._title}: the checkpoint is pending: {self.checkpointer.error or 'timed out'}")
        if (error := follower.replica.checkpoint_error) is not None and not is_published():
            raise error
