"""The keys of recipes that the state machine recognizes. Released clients write them, so they never change."""

from __future__ import annotations

CLAIMS = b"/claims/"
"""Follows the name of a queue in the keys that claim its items."""

ITEMS = b"/items/"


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
