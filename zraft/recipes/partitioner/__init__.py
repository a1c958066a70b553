"""Shares numbered partitions among the processes that are running.

- `assignment`: the keys, and the share that follows from them.
- `member`: one call of `run`, which claims and releases partitions until it has its share.
- `partition`: one period of ownership, and the handle that the handler gets.
- `runners`: how a handler is called in a thread and in a task.
"""

from zraft.recipes.partitioner.api import AsyncPartitioner, Partitioner
from zraft.recipes.partitioner.partition import AsyncPartition, Partition

__all__ = ["AsyncPartition", "AsyncPartitioner", "Partition", "Partitioner"]
