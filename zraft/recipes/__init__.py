"""Coordination recipes: locks, elections, group membership, queues, counters and mirrors.

Each recipe has a class for `Client`, and one with the prefix `Async` for `AsyncClient`.
"""

from zraft.recipes.acquisition import Acquisition
from zraft.recipes.counter import AsyncCounter, Counter
from zraft.recipes.election import AsyncElection, AsyncLeaders, Election, Leaders
from zraft.recipes.locks import (
    AsyncLock,
    AsyncReadWriteLock,
    AsyncSemaphore,
    Lock,
    ReadWriteLock,
    Semaphore,
)
from zraft.recipes.mirror import AsyncMirror, Mirror
from zraft.recipes.party import AsyncParty, Party
from zraft.recipes.queue import AsyncItem, AsyncQueue, Item, Queue

__all__ = [
    "Acquisition",
    "AsyncCounter",
    "AsyncElection",
    "AsyncItem",
    "AsyncLeaders",
    "AsyncLock",
    "AsyncMirror",
    "AsyncParty",
    "AsyncQueue",
    "AsyncReadWriteLock",
    "AsyncSemaphore",
    "Counter",
    "Election",
    "Item",
    "Leaders",
    "Lock",
    "Mirror",
    "Party",
    "Queue",
    "ReadWriteLock",
    "Semaphore",
]
