"""Creates an object, and reads its checkpoint and log.

The reads are not pinned to a revision, which a large checkpoint would push out of the history. They are verified
instead: the log by the head's count, and the chunks by the manifest's hash.
"""

from __future__ import annotations

from typing import NamedTuple

from zraft.client import txn
from zraft.client.aio import AsyncClient
from zraft.client.values import KeyValue
from zraft.recipes.replicated.errors import Diverged, ReplicaFailed
from zraft.recipes.replicated.layout import NO, YES, Layout, Manifest, digest, head_value

READ_BYTES = 1024 * 1024
DELETED = "it was deleted or replaced: open it again"
DIVERGED = "its replicas have diverged: make the class deterministic, and open it once with recover=True"


class Status(NamedTuple):
    """The fixed keys of an object at one revision."""

    revision: int
    position: int
    manifest: Manifest
    request: KeyValue
    claim: KeyValue


class Loaded(NamedTuple):
    """The entries up to `status`. They follow the checkpoint in `data` or, if that is None, the caller's position."""

    status: Status
    data: bytes | None
    entries: list[KeyValue]


async def create(client: AsyncClient, keys: Layout, manifest: Manifest) -> int:
    """Create the object unless it exists, and return the revision of its creation."""
    values = {
        keys.head: head_value(manifest.version),
        keys.manifest: manifest.encode(),
        keys.request: b"",
        keys.ids: b"",
        keys.claim: NO,
        keys.diverged: NO,
        keys.chunk(0, 0): bytes(manifest.chunk_bytes),
        keys.chunk(1, 0): bytes(manifest.chunk_bytes),
    }
    while (head := await client.get_entry(keys.head)) is None:
        await client.txn([txn.key(keys.head).version == 0], [txn.put(*item) for item in values.items()])
    return head.create_revision


async def read_status(client: AsyncClient, keys: Layout) -> Status:
    names = (keys.head, keys.manifest, keys.request, keys.claim, keys.diverged)
    result = await client.txn([], [txn.range(txn.key(name)) for name in names])
    if not all(result.results) or result.results[0][0].create_revision != keys.created:
        raise ReplicaFailed(DELETED)
    head, manifest, request, claim, diverged = (found[0] for found in result.results)
    if diverged.value == YES:
        raise Diverged(DIVERGED)
    return Status(result.revision, head.version - 1, Manifest.decode(manifest.value), request, claim)


async def load(client: AsyncClient, keys: Layout, position: int | None, revision: int) -> Loaded:
    """Read what a replica at `position` and `revision` lacks. A new replica has no position."""
    status = await read_status(client, keys)
    while True:
        manifest = status.manifest
        if position is not None:
            entries = await _read_log(client, keys, status, revision)
            if is_complete(entries, status.position - position):
                return Loaded(status, None, entries)
        entries = await _read_log(client, keys, status, manifest.revision)
        data = await _read_chunks(client, keys, manifest) if manifest.position else b""
        if is_complete(entries, status.position - manifest.position) and is_intact(manifest, data):
            return Loaded(status, data, entries)
        status = await read_status(client, keys)
        if status.manifest == manifest:  # only a newer checkpoint explains missing data
            raise ReplicaFailed("some of its keys were changed or deleted: restore them from a backup")


def is_complete(entries: list[KeyValue], count: int) -> bool:
    return len(entries) == count


def is_intact(manifest: Manifest, data: bytes) -> bool:
    return not manifest.position or digest(data) == manifest.state_hash


async def _read_log(client: AsyncClient, keys: Layout, status: Status, after: int) -> list[KeyValue]:
    after = max(after, keys.created)
    found = [*await client.range(keys.log, where=[txn.entry.mod_revision > after]), status.request]
    entries = [entry for entry in found if after < entry.mod_revision <= status.revision]
    return sorted(entries, key=lambda entry: entry.mod_revision)


async def _read_chunks(client: AsyncClient, keys: Layout, manifest: Manifest) -> bytes:
    chunks: list[KeyValue] = []
    step = READ_BYTES // manifest.chunk_bytes  # each request has its own timeout, so any size can be loaded
    for first in range(0, manifest.chunks, step):
        end = min(first + step, manifest.chunks)
        chunks += await client.range(txn.between(keys.chunk(manifest.slot, first), keys.chunk(manifest.slot, end)))
    return b"".join(chunk.value for chunk in chunks)[: manifest.size]
