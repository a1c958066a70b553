"""The keys of recipes that the state machine recognizes. Released clients write them, so they never change."""

from __future__ import annotations

CLAIMS = b"/claims/"
"""Follows the name of a queue in the keys that claim its items."""

ITEMS = b"/items/"

ITEM_NAME = rb"[0-9a-f]{16}-[0-9a-f]{8}(?:\+[0-9]{1,15})?"
"""The pattern of what follows `ITEMS`. It starts with the time when the job is due, in nanoseconds of Unix time."""

DEAD = b"/dead"
"""Follows the name of a queue in the name of the queue of its dead letters."""

DELAYED = b"delayed"
"""The value of a claim that delays its item."""


def claim_of(queue: bytes, item: bytes) -> bytes:
    """Return the key that claims the item with this key."""
    return queue + CLAIMS + item[len(queue) + len(ITEMS) :]


def claimed_item(claim: bytes) -> bytes:
    """Return the key of the item for a key that contains `CLAIMS`. The name of a queue may contain that too."""
    queue, _, name = claim.rpartition(CLAIMS)
    return queue + ITEMS + name


def name_of(key: bytes, lease: int) -> bytes | None:
    """Return the name of the lock for which this key contends, or None for any other key."""
    name, slash, suffix = key.rpartition(b"/")
    return name if lease and slash and suffix == b"%x" % lease else None
