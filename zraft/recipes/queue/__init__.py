"""A job queue with at-least-once delivery, retries, delays and a dead-letter queue.

The key layout is shared with the workers of 0.2.0, which take any item that has no claim:

- `NAME/items/TIME-RANDOM[+N]` holds the payload and nothing else. Each claim rewrites the key, so its version counts
  deliveries even if workers crash. N is the count from before the item was moved to this position.
- `NAME/claims/...` belongs to the worker's lease. A delay is a claim whose lease nobody renews, so it runs on the
  cluster's clock and ends without the help of any client.

Idle workers also have keys under `NAME/.idle/`, which older ones ignore (see `line`).
"""

from zraft.recipes.queue.api import AsyncQueue, Queue, exponential_backoff
from zraft.recipes.queue.item import AsyncItem, Item

__all__ = ["AsyncItem", "AsyncQueue", "Item", "Queue", "exponential_backoff"]
