"""A contender's key, and what both `acquisition` and its `fallback` need to create one."""

from __future__ import annotations

from collections.abc import Callable
from typing import NamedTuple, cast

from zraft.client import leases, txn
from zraft.client.adapters import AnyLease
from zraft.client.operations import OPERATIONS
from zraft.client.requests import Request
from zraft.protocol.txn_schema import Grant, Put
from zraft.recipes.adapters import RecipeClient
from zraft.recipes.waiting import Deadline


class ContenderKey:
    """A contender's lease and key. `created` is the key's create revision, or 0 while that is unknown."""

    def __init__(self, name: bytes, lease: AnyLease) -> None:
        self.lease = lease
        self.key = b"%s/%x" % (name, lease.id)
        self.created = 0

    @property
    def exists(self) -> txn.Comparison:
        return txn.Held(txn.key(self.key).create_revision == self.created)

    def removal(self) -> Request:
        """A request that deletes the key and, if possible, is fenced in case it reaches a restored cluster."""
        if not self.created:
            return leases.revoke(self.lease.id)
        return cast(Request, next(OPERATIONS.txn([self.exists], [txn.delete(self.key)])))


class Arrived(NamedTuple):
    """A key that was created, and the number of keys under its name at that revision, including itself."""

    own: ContenderKey
    contenders: int


class Arrival(NamedTuple):
    """One attempt to create a lease and its key.

    Attributes:
        adopt: Makes the acquisition responsible for removing a key, which must happen if the key or its lease may
            exist. Returns False if the acquisition has been released.
    """

    client: RecipeClient
    name: bytes
    value: bytes
    ttl: float
    deadline: Deadline
    on_lost: Callable[[], object] | None
    adopt: Callable[[ContenderKey], bool]

    async def create(self, own: ContenderKey, lease: int | Grant) -> Arrived:
        put = txn.Operation(Put(own.key, self.value, lease), lambda result, revision: None)
        count = txn.range(self.name + b"/", limit=0)
        result = await self.client.txn([], [put, count], timeout=self.deadline.request_timeout)
        own.created = result.revision
        return Arrived(own, result.results[1].total)
