"""The keys of a queue, and the ids of its jobs. All released workers share them, and take any item without a claim.

- `NAME/items/TIME-RANDOM[+N]` holds the payload and nothing else. The part after the last slash is the item's *name*.
  Each claim rewrites the key, so its version counts deliveries even if workers crash. N is the count from before the
  item got this name.
- `NAME/claims/...` has the same name, and belongs to the worker's lease. A delay is a claim whose lease nobody renews,
  so it runs on the cluster's clock and ends without the help of any client.
- `NAME/dead` is the queue of the dead letters.
- `NAME/.idle/...` is written only by idle workers of older versions.
"""

from __future__ import annotations

import re
import secrets
import time

from zraft.client.values import KeyValue
from zraft.protocol.key_layout import CLAIMS, ITEMS
from zraft.protocol.limits import MAX_KEY_BYTES, MAX_TTL_MS, MIN_TTL_MS

DEAD = b"/dead"
DELAYED = b"delayed"
"""The value of a claim that delays its item."""

MAX_NAME_BYTES = MAX_KEY_BYTES - 64
MIN_DELAY = MIN_TTL_MS / 1000
MAX_DELAY = MAX_TTL_MS / 1000

Write = tuple[bytes, bytes, float | None]
"""A key, its value and its TTL."""

_ID = rb"[0-9a-f]{16}-[0-9a-f]{8}(?:\+[0-9]{1,15})?"
_QUEUE_KEY = re.compile(rb"(.*)/(?:(?:items|claims)/%s|\.idle/[0-9a-f]{16}-[0-9a-f]+)" % _ID, re.DOTALL)


class Layout:
    """The key prefixes of the queue `name`."""

    def __init__(self, name: bytes) -> None:
        self.name = name
        self.items = name + ITEMS
        self.claims = name + CLAIMS
        self._last_ns = 0

    def new_name(self, delay: float = 0.0) -> bytes:
        """Names sort by due time, so that delayed items come last."""
        self._last_ns = max(self._last_ns + 1, time.time_ns())
        return b"%016x-%s" % (self._last_ns + round(delay * 1e9), secrets.token_hex(4).encode())

    def insertion(self, name: bytes, value: bytes, delay: float) -> list[Write]:
        writes: list[Write] = [(self.items + name, value, None)]
        if delay:
            writes.append((self.claims + name, DELAYED, max(delay, MIN_DELAY)))
        return writes


def with_deliveries(name: bytes, count: int) -> bytes:
    return name + b"+%d" % count if count else name


def deliveries(item: KeyValue) -> int:
    """Return how often an item has been claimed."""
    earlier = re.search(rb"\+(\d{1,15})\Z", item.key)
    return item.version - 1 + (int(earlier[1]) if earlier else 0)


def is_due(name: bytes) -> bool:
    """Return whether the time in a name has passed on this machine's clock."""
    return name[:16] <= b"%016x" % time.time_ns()


def is_id(item_id: bytes) -> bool:
    """Return whether a queue could have given an item this id."""
    return re.fullmatch(_ID, item_id) is not None


def id_text(item_id: bytes) -> str:
    """Return an id as users see it. Only a key that no queue has written can be invalid UTF-8."""
    return item_id.decode(errors="backslashreplace")


def queue_of(key: bytes) -> bytes | None:
    """Return the name of the queue that has written this key, if any."""
    match = _QUEUE_KEY.fullmatch(key)
    return None if match is None else match[1]
