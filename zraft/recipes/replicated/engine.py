"""The operations of a replicated object, written once for threads and tasks."""

from __future__ import annotations

import logging
from collections.abc import Awaitable, Callable, Coroutine, Mapping, Sequence
from contextlib import suppress
from copy import deepcopy
from typing import Any

from zraft.client.aio import AsyncClient
from zraft.errors import Closed, OutcomeUnknown, QuotaExceeded, Unavailable, ZraftError
from zraft.recipes.replicated import loading
from zraft.recipes.replicated.appender import Appender, Superseded
from zraft.recipes.replicated.checkpoints import TAKEOVER_SECONDS, Checkpointer
from zraft.recipes.replicated.errors import ReplicaFailed
from zraft.recipes.replicated.follower import Follower
from zraft.recipes.replicated.layout import NO, YES, Layout, Manifest
from zraft.recipes.replicated.model import Model, Outcome
from zraft.recipes.replicated.replica import Replica

log = logging.getLogger(__name__)

MIN_CHECKPOINT_BYTES_PER_SECOND = 1024 * 1024


class Engine:
    """One replica with its workers, from `load` to `close`."""

    def __init__(self, client: AsyncClient, name: bytes, models: Mapping[int, Model]) -> None:
        self.follower = Follower(client, Layout(name), models)
        self.checkpointer = Checkpointer(self.follower)
        self._appender = Appender(self.follower, self.checkpointer.free_space)
        self._title = self.follower.keys.title

    async def load(self, initial: Manifest, recover: bool) -> None:
        follower, keys = self.follower, self.follower.keys
        keys.created = await loading.create(follower.client, keys, initial)
        if recover:
            await follower.client.cas(keys.diverged, YES, NO)
        try:
            await follower.load(verify=not recover)
        except ReplicaFailed as error:
            await follower.stop(error)
        follower.check()

    def workers(self) -> list[Coroutine[Any, Any, None]]:
        return [self._supervise(worker.run) for worker in (self.follower, self._appender, self.checkpointer)]

    async def _supervise(self, work: Callable[[], Awaitable[None]]) -> None:
        failure: ZraftError = ReplicaFailed("a background worker was interrupted: open the object again")
        try:
            await work()
        except ZraftError as error:
            failure = error
            if self.follower.failure is None and not isinstance(error, Closed):
                log.error("%s has stopped: %s", self._title, error)
        finally:
            await self.follower.stop(failure)

    async def close(self) -> None:
        follower = self.follower

        def is_finished() -> object:
            return follower.failure or follower.outage or self.checkpointer.error or not follower.replica.checkpoint

        try:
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
        while True:
            follower.check()
            if name not in follower.replica.model.commands:
                await follower.catch_up()  # may also reach an upgrade that adds the command
            model = follower.replica.model
            if name not in model.commands:
                return self.query(name, args, kwargs)
            with suppress(Superseded):
                return await self._appender.call(model.version, model.encode_call(name, args, kwargs))

    def query(self, name: str, args: Sequence[object], kwargs: Mapping[str, object]) -> Outcome:
        with self.follower.lock:
            replica = self._readable()
            if name in replica.model.commands:
                raise TypeError(f"{replica.model.name}.{name} is a command: use `call`, not `stale`")
            return replica.model.run(replica.state, replica.model.encode_call(name, args, kwargs))

    def _readable(self) -> Replica:
        self.follower.check()
        if not self.follower.is_valid:
            raise Unavailable(f"{self._title} is reloading: retry later")
        return self.follower.replica

    async def next_change(self, position: int) -> int | None:
        """Wait for a later position and return it, or None once the object is closed."""
        follower = self.follower
        try:
            await follower.wait(lambda: follower.is_valid and follower.replica.position > position)
        except Closed:
            return None
        return follower.replica.position

    async def upgrade(self) -> None:
        follower = self.follower
        new = follower.models[max(follower.models)]
        await follower.catch_up()
        with follower.lock:
            replica = self._readable()
            old = replica.model
            if old is not new:  # a dry run, because a committed migration that fails stops every replica
                new.decode(new.encode(new.migrate(deepcopy(replica.state))))
        if old is not new:
            with suppress(Superseded):
                await self._appender.checkpoint(old.version, upgrade_to=new.version)
        await self._wait_for_checkpoint(lambda: follower.manifest.version == new.version)

    async def checkpoint(self) -> None:
        follower = self.follower
        await follower.catch_up()
        position = follower.replica.position
        while follower.manifest.position < position:  # a pending request may cover less
            await self._request_checkpoint()
        await self.checkpointer.trim(follower.manifest)

    async def _request_checkpoint(self) -> None:
        follower = self.follower
        if follower.replica.checkpoint_error is not None or isinstance(self.checkpointer.error, QuotaExceeded):
            # The request key may hold the failed attempt. An entry without calls makes another.
            version = follower.replica.model.version
            with suppress(Superseded, QuotaExceeded):
                await self._appender.checkpoint(version)
        revision = await self.checkpointer.request()
        await self._wait_for_checkpoint(lambda: follower.manifest.revision >= revision)

    async def _wait_for_checkpoint(self, is_published: Callable[[], bool]) -> None:
        follower = self.follower
        await follower.catch_up()
        error = follower.replica.checkpoint_error
        if error is not None and not is_published():
            raise error
        if not await follower.wait(is_published, self._checkpoint_deadline()):
            raise OutcomeUnknown(f"{self._title}: the checkpoint is pending: {self.checkpointer.error or 'timed out'}")
