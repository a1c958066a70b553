"""A job queue with at-least-once delivery, retries, delays and a dead-letter queue.

From the top down:

- `api` has the public classes, and `item` the handle that a holder gets.
- `work` runs handlers, with the help of `runners`, `quarantine` and `signals`.
- `intake` turns claims into deliveries, and `delivery` has the ways in which one ends. Those that keep the job are
  `moves`, which follow the policy in `retries` and write `records` and `delays`.
- `search` decides when to claim, from the leader's `hints`. `claimer` sends the transactions.
- `layout` names the keys.

`fallbacks` serves older clusters. `admin` inspects queues, and handles jobs that no worker holds.
"""

from zraft.recipes.queue.api import AsyncQueue, Queue
from zraft.recipes.queue.item import AsyncItem, Item
from zraft.recipes.queue.retries import exponential_backoff

__all__ = ["AsyncItem", "AsyncQueue", "Item", "Queue", "exponential_backoff"]
