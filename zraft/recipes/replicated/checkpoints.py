"""Publishes checkpoints and trims the log.

One replica claims the checkpoint, overwrites the unpublished slot, and then switches the manifest to it. Each of these
writes is fenced by the claim, so a paused writer cannot damage its successor's chunks. Only entries that a published
manifest covers are deleted. They are normally kept for one more interval, for lagging replicas.

Chunks are padded and the spare slot stays allocated, so a checkpoint needs no quota unless the state has outgrown it.
"""

from __future__ import annotations

import logging
from contextlib import suppress

from zraft.client.txn import Operation, between, delete, entry, key, prefix, put, txn
from zraft.errors import Closed, InvalidRequest, PermissionDenied, QuotaExceeded, Unavailable, ZraftError
from zraft.recipes.replicated.errors import ReplicaFailed
from zraft.recipes.replicated.follower import Follower
from zraft.recipes.replicated.layout import NO, YES, Manifest
from zraft.recipes.replicated.loading import read_status
from zraft.recipes.replicated.replica import Checkpoint

log = logging.getLogger(__name__)

TAKEOVER_SECONDS = 2.0
"""A claim that makes no progress for this long is taken over. Safety does not depend on it."""
POLL_SECONDS = 0.1
RETRY_SECONDS = 1.0
WRITE_BYTES = 512 * 1024
WRITE_CHUNKS = 16
PUBLISH_BYTES = 1536 * 1024
PUBLISH_CHUNKS = 120
PUBLISH_DELETES = 850  # with the chunks, below the limit on the operations of a transaction
DELETE_KEYS = 128


class ClaimLost(Unavailable):
    """Another replica is writing the checkpoint."""


class Checkpointer:
    def __init__(self, follower: Follower) -> None:
        self._follower = follower
        self._client = follower.client
        self._keys = follower.keys
        self._claim = 0
        self._observed = (0, 0.0)  # the revision of another replica's claim, and when it was first seen
        self._patience = TAKEOVER_SECONDS
        self._needs_space = False
        self.error: ZraftError | None = None

    def free_space(self) -> None:
        """Trim the whole log soon. In a full store it cannot grow to the next regular checkpoint."""
        self._needs_space = True

    async def request(self) -> int:
        """Make all replicas take a checkpoint, unless one is pending. Return the revision that it will cover."""
        keys = self._keys
        while True:
            status = await read_status(self._client, keys)
            if status.position == status.manifest.position:
                return status.manifest.revision
            requested = status.request.mod_revision
            if requested > max(status.manifest.revision, keys.created):
                return requested  # still part of the log, so it must not be overwritten
            conditions = [*keys.writable(), key(keys.request).mod_revision == requested]
            result = await self._client.txn(conditions, [put(keys.request, b""), put(keys.head, None)])
            if result.succeeded:
                return result.revision

    async def run(self) -> None:
        follower = self._follower
        while await follower.wait(lambda: follower.is_valid and (follower.replica.checkpoint or self._needs_space)):
            try:
                await self._step()
                self.error = None
            except ClaimLost:
                await follower.sleep(POLL_SECONDS)
            except (Closed, ReplicaFailed):
                raise
            except PermissionDenied:  # a read-only replica leaves checkpoints to the writers
                follower.replica.checkpoint = None
            except ZraftError as error:
                if type(error) is not type(self.error):
                    log.warning("%s: checkpoint failed, and will be retried: %s", self._keys.title, error)
                self.error = error
                await follower.sleep(RETRY_SECONDS)
            follower.changed.notify()

    async def _step(self) -> None:
        follower = self._follower
        if self._needs_space:
            self._needs_space = False
            await self.trim(follower.manifest.revision)
            await self.request()
        if (checkpoint := follower.replica.checkpoint) is not None:
            if checkpoint.manifest.position > follower.manifest.position:
                await self._write(checkpoint)
            self._patience = TAKEOVER_SECONDS
            with follower.lock:
                if follower.replica.checkpoint is checkpoint:
                    follower.replica.checkpoint = None

    async def _write(self, checkpoint: Checkpoint) -> None:
        status = await read_status(self._client, self._keys)
        if status.manifest.position >= checkpoint.manifest.position:
            return
        await self._acquire(status.claim.mod_revision, status.claim.value == YES)
        await self.trim(status.manifest.revision)
        manifest = checkpoint.manifest._replace(slot=1 - status.manifest.slot)
        await self._publish(manifest, await self._upload(manifest, checkpoint.data))
        if checkpoint.is_requested:
            await self.trim(manifest.revision)
        with suppress(QuotaExceeded):
            await self._reserve(manifest)
        await self._fenced([], claimed=NO)

    async def _acquire(self, claim: int, is_held: bool) -> None:
        if is_held and claim != self._claim:
            now = self._follower.waiting.now()
            if self._observed[0] != claim:
                self._observed = (claim, now)
            if now - self._observed[1] < self._patience:
                raise ClaimLost
            self._patience *= 2  # or writers on a slow link would preempt each other forever
        self._claim = claim
        await self._fenced([])

    async def _fenced(self, operations: list[Operation], claimed: bytes = YES) -> None:
        self._follower.check()
        conditions = [*self._keys.writable(), key(self._keys.claim).mod_revision == self._claim]
        result = await self._client.txn(conditions, [*operations, put(self._keys.claim, claimed)])
        if not result.succeeded:
            raise ClaimLost
        self._claim = result.revision

    def _puts(self, manifest: Manifest, numbers: range, data: bytes) -> list[Operation]:
        size = manifest.chunk_bytes
        return [
            put(self._keys.chunk(manifest.slot, number), data[number * size : (number + 1) * size].ljust(size, b"\0"))
            for number in numbers
        ]

    async def _upload(self, manifest: Manifest, data: bytes) -> list[Operation]:
        """Write the chunks, and return those that are left for `_publish`: the last, and any beyond the quota."""
        *groups, last = _groups(manifest, 0, manifest.chunks)
        for group in groups:
            try:
                await self._fenced(self._puts(manifest, group, data))
            except QuotaExceeded:
                last = range(group.start, manifest.chunks)
                if len(last) > PUBLISH_CHUNKS or len(last) * manifest.chunk_bytes > PUBLISH_BYTES:
                    raise
                break
        return self._puts(manifest, last, data)

    async def _publish(self, manifest: Manifest, chunks: list[Operation]) -> None:
        keys = self._keys
        writes = [*chunks, put(keys.manifest, manifest.encode())]
        try:
            await self._fenced(writes)
        except QuotaExceeded:
            # The quota counts net growth, so pay for the chunks with what this very transaction makes obsolete.
            covered = await self._client.range(keys.log, where=[entry.mod_revision < manifest.revision + 1])
            covered.sort(key=lambda each: len(each.value), reverse=True)
            deletes = [delete(each.key) for each in covered[:PUBLISH_DELETES]]
            largest = [txn([], deletes[at : at + DELETE_KEYS]) for at in range(0, len(deletes), DELETE_KEYS)]
            trim = txn([key(keys.head).mod_revision == manifest.revision], [delete(prefix(keys.log))], largest)
            await self._fenced([*writes, trim, delete(prefix(keys.slot(1 - manifest.slot)))])

    async def _reserve(self, published: Manifest) -> None:
        """Resize the spare slot for the next checkpoint, with room for the state to grow by a third."""
        spare, wanted = published._replace(slot=1 - published.slot), published.chunks * 4 // 3
        present = (await self._client.range(self._keys.slot(spare.slot), limit=0)).total
        for group in _groups(spare, present, wanted):
            await self._fenced(self._puts(spare, group, b""))
        for group in _groups(spare, wanted, present)[::-1]:  # from the end, so that a crash leaves no gap
            start, end = (self._keys.chunk(spare.slot, number) for number in (group.start, group.stop))
            await self._fenced([delete(between(start, end))])

    async def trim(self, revision: int) -> None:
        """Delete the entries up to `revision`, which a published checkpoint must cover."""
        covered = await self._client.range(self._keys.log, keys_only=True, where=[entry.mod_revision < revision + 1])
        count = DELETE_KEYS
        while covered:
            self._follower.check()
            try:
                await self._client.txn(self._keys.writable(), [delete(each.key) for each in covered[:count]])
                del covered[:count]
            except InvalidRequest:  # feature level 2 limits the bytes that a transaction deletes
                if count == 1:
                    raise
                count //= 2


def _groups(manifest: Manifest, start: int, stop: int) -> list[range]:
    """Split chunk numbers into transactions."""
    step = min(WRITE_CHUNKS, WRITE_BYTES // manifest.chunk_bytes)
    return [range(first, min(first + step, stop)) for first in range(start, stop, step)]
