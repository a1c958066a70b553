"""The module in which 0.5.0 defined `QueueCounts`. Imports and pickles still name it."""

from zraft.recipes.queue.admin import QueueCounts

__all__ = ["QueueCounts"]
