"""Opens a replica, confirms that its code gives the state that callers were told about, and reloads it if needed."""

from __future__ import annotations

import logging
from collections.abc import Mapping
from contextlib import suppress

from zraft.client.txn import put
from zraft.errors import Closed, Compacted, InvalidRequest, PermissionDenied, Unavailable, ZraftError
from zraft.recipes.mirror import SILENCE_SECONDS
from zraft.recipes.replicated.errors import ReplicaFailed, VersionMismatch
from zraft.recipes.replicated.machine.model import Model
from zraft.recipes.replicated.machine.records import Manifest, digest
from zraft.recipes.replicated.machine.replica import CallFailure, LocalFailure, Place
from zraft.recipes.replicated.machine.values import is_extended
from zraft.recipes.replicated.runtime.failures import Resolution
from zraft.recipes.replicated.runtime.follower import Evidence, Follower, Overruled, Restored
from zraft.recipes.replicated.store import loading
from zraft.recipes.replicated.store.layout import NO, YES

log = logging.getLogger(__name__)

RETRY_SECONDS = 0.5
CHECKSUM_SECONDS = 0.3
"""How long to wait for a checksum before requesting a checkpoint. A busy object gets no checksums."""
PROOF_SECONDS = 5.0
MIN_CHECKPOINT_BYTES_PER_SECOND = 1024 * 1024


class Lifecycle:
    """Opens the follower, and reloads it after failures and restores."""

    def __init__(self, follower: Follower, checkpoint_every: int, chunk_bytes: int) -> None:
        self._follower = follower
        self._options = (checkpoint_every, chunk_bytes)
        self._failed: set[Place] = set()
        self._is_recovering = False

    async def open(self, recover: bool) -> None:
        follower, keys = self._follower, self._follower.keys
        await self._find()
        if recover:
            await follower.client.cas(keys.diverged, YES, NO)
        self._is_recovering = recover
        try:
            while follower.watch is None:
                await self._advance(0)
            self._is_recovering = False
            await (self._accept() if recover else self._confirm())
        except ReplicaFailed as error:
            await follower.stop(error)
        follower.check()

    async def run(self) -> None:
        follower = self._follower
        while follower.failure is None:
            try:
                if not await self._advance(SILENCE_SECONDS):
                    raise Unavailable(f"no response from the cluster for {SILENCE_SECONDS:g} s")
                follower.outage = None
            except (Closed, InvalidRequest, ReplicaFailed):
                raise
            except ZraftError as error:
                follower.outage = error
                await follower.sleep(RETRY_SECONDS)

    async def _find(self) -> None:
        """Create the object unless it exists. During an upgrade, it gets the version that all processes have."""
        client, keys, models = self._follower.client, self._follower.keys, self._follower.models
        problems = [problem for model in models.values() for problem in model.problems()]
        while not await loading.find(client, keys):
            if problems:
                raise TypeError(problems[0])
            await loading.create(client, keys, self._first_keys(models))
        for problem in dict.fromkeys(problems):
            log.warning("%s: %s", keys.title, problem)

    def _first_keys(self, models: Mapping[int, Model]) -> dict[bytes, bytes]:
        keys, model = self._follower.keys, models[min(models)]
        data = model.initial()
        if data != model.initial():
            raise TypeError(f"two new instances of {model.name} differ: make its defaults deterministic")
        manifest = Manifest(*self._options, model.version, state_hash=digest(data), is_extended=is_extended(data))
        schema = model.schema._replace(successor=max(models) if len(models) > 1 else 0)
        return loading.initial_keys(keys, manifest) | {keys.schema(model.version): schema.encode()}

    async def _advance(self, timeout: float) -> bool:
        """Load the replica, apply the next changes, or prepare a reload. Return False if nothing arrived in time."""
        follower = self._follower
        follower.check()
        try:
            if follower.watch is not None:
                return await follower.follow(follower.watch, timeout)
            if is_restoring := follower.is_restoring:
                await self._find()
            await follower.load(verify=not self._is_recovering)
            if is_restoring:
                log.warning("%s continues from position %d", follower.keys.title, follower.replica.position)
        except Compacted as error:
            await (self._start_over("the cluster was replaced") if error.cluster else follower.unwatch())
        except Restored as error:
            await self._start_over(str(error))
        except Overruled as error:
            log.warning("%s is reloading: %s", follower.keys.title, error)
            await follower.unwatch()
        except LocalFailure as failure:
            await follower.unwatch()
            await self._handle(failure)
        return True

    async def _start_over(self, reason: str) -> None:
        follower = self._follower
        log.warning("%s is reloading, and may lose its latest commands: %s", follower.keys.title, reason)
        with follower.lock:
            follower.is_valid, follower.is_restoring, self._failed = False, True, set()
            follower.evidence, follower.head, follower.errors = Evidence(), 0, {}
            follower.restores += 1
        await follower.unwatch()

    async def _handle(self, failure: LocalFailure) -> None:
        """Reload after a failure, unless it has occurred before."""
        follower = self._follower
        place = failure.place if isinstance(failure, CallFailure) else Place(follower.evidence.applied + 1, -1)
        if place not in self._failed:
            self._failed = {each for each in self._failed if each.position > follower.evidence.verified} | {place}
            log.warning("%s is reloading: %s", follower.keys.title, failure)
        elif isinstance(failure, CallFailure):
            with suppress(CallFailure):  # an earlier call, which the next load meets as well
                await Resolution(follower, failure, self._is_recovering).run()
        else:
            raise ReplicaFailed(f"{failure}: fix the class or its environment") from failure.__cause__

    async def _confirm(self) -> None:
        """Wait until a checksum or checkpoint covers the entries that other code has written.

        If the replica disagrees with that, it raises `Diverged`.
        """
        follower, now = self._follower, self._follower.waiting.now
        foreign, edited = follower.evidence.foreign, follower.evidence.edited
        start, is_read_only = follower.replica.position, False
        request_at = now() + CHECKSUM_SECONDS
        deadline = now() + PROOF_SECONDS + follower.manifest.size / MIN_CHECKPOINT_BYTES_PER_SECOND
        while follower.evidence.verified < foreign and now() < deadline:
            await self._advance(CHECKSUM_SECONDS)
            if follower.evidence.verified < foreign and now() >= request_at:
                request_at = now() + CHECKSUM_SECONDS
                try:
                    await loading.request_checkpoint(follower.client, follower.keys)
                except PermissionDenied:
                    is_read_only = True
        if (verified := follower.evidence.verified) >= foreign:
            return
        entries = f"the entries after position {verified}"
        if is_read_only and follower.replica.position > start:  # their code is running, so a checkpoint will follow
            log.warning("%s: %s are unverified until the next checkpoint", follower.keys.title, entries)
            return
        if verified < edited:
            raise VersionMismatch(
                f"{entries} were written by other code, which ended before it could record their effect: run that "
                "code once more, or, if the commands behave as before, open the object once with recover=True"
            )
        log.warning(
            "%s: %s were written by another version of Python, and are unverified", follower.keys.title, entries
        )
        follower.evidence.verify(foreign)

    async def _accept(self) -> None:
        """Make this process's replay and commands the official ones."""
        follower = self._follower
        follower.evidence.verify(follower.replica.position)
        model = follower.replica.model
        commands = follower.models[model.version].schema.commands
        if model.version in follower.replica.schemas and commands != model.schema.commands:
            writes = [put(follower.keys.schema(model.version), model.schema._replace(commands=commands).encode())]
            await follower.client.txn(follower.keys.writable(), writes)
