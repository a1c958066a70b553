"""Reads all keys under a prefix as of a single revision.

The pages of a range mix revisions if the first one is compacted meanwhile, and nodes of 0.1.0 cannot read past
revisions at all. The result does not show this, because a deletion leaves no trace. Replaying every change made while
the pages were read corrects it in either case, or fails with `Compacted`.
"""

from __future__ import annotations

from zraft.client.values import Change
from zraft.errors import Compacted, Unavailable
from zraft.recipes.adapters import RecipeClient, RecipeWatch
from zraft.recipes.waiting import Deadline

POLL_SECONDS = 0.1


async def load(client: RecipeClient, prefix: bytes) -> tuple[dict[bytes, Change], RecipeWatch]:
    """Return the last write of each existing key as of `watch.revision`, and the watch that continues from there.

    Raises:
        Unavailable: A request timed out, or compaction interrupted every attempt within the client's timeout.
    """
    deadline = Deadline(client.timeout)
    while True:
        try:
            return await _read_and_replay(client, prefix)
        except Compacted as error:
            if deadline.expired:
                raise Unavailable("mirror: compaction interrupted every load; use a narrower prefix") from error


async def _read_and_replay(client: RecipeClient, prefix: bytes) -> tuple[dict[bytes, Change], RecipeWatch]:
    entries = await client.range(prefix)
    watch = await client.watch(prefix, prefix=True, since=entries.revision)
    try:
        target, deadline = await client.revision(), Deadline(client.timeout)
        replayed: list[Change] = []
        while watch.revision < target:
            if deadline.expired:
                raise Unavailable(f"mirror: the load did not reach revision {target} within {client.timeout:g} s")
            watch.request_progress()
            if (batch := await watch.next_batch(POLL_SECONDS)) is not None:
                replayed += batch.changes
    except BaseException:
        await watch.close()
        raise
    latest = {
        entry.key: Change(entry.key, entry.value, entry.mod_revision, entry.create_revision, entry.version, entry.lease)
        for entry in entries
    }
    latest.update({change.key: change for change in replayed})
    return {key: change for key, change in latest.items() if change.value is not None}, watch
