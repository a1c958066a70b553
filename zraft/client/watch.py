"""Tracks the position of a watch, for both clients.

A watch is a sequence of long-poll requests, served by `zraft.actors.applier.watches`. Each request starts at the
revision where the previous response ended, so a watch survives lost connections and elections without gaps or
duplicates.
"""

from __future__ import annotations

from collections import deque

from zraft.client import txn
from zraft.client.requests import READ, Data, Origin, Request, watch
from zraft.client.txn import Keys
from zraft.client.values import Change, ChangeBatch
from zraft.errors import Unsupported
from zraft.statemachine.query_schema import WatchDetails


class WatchPosition:
    """The watched keys, the buffered changes, and the `revision` up to which all changes have been delivered.

    `details` selects what each change includes. Without it, the watch uses the basic query that every version supports.
    Raises `InvalidRequest` if the key is too long.
    """

    def __init__(self, key: Data | Keys, prefix: bool, since: int, details: WatchDetails | None = None) -> None:
        self._keys = key if isinstance(key, Keys) else (txn.prefix if prefix else txn.key)(key)
        self._details = details
        self._uses_basic_query = False
        self._changes: deque[Change] = deque()
        self._has_batch = False  # whether `next_batch` has yet to return the last response
        self._origin = Origin(None if since else 0)  # revision 0 is the same in every cluster
        self._next_since = self.revision = since

    def next_request(self, at_once: bool = False) -> Request:
        """Build the next request. With `at_once`, the node responds immediately even if nothing has changed."""
        details = None if self._uses_basic_query else self._details
        request = watch(self._next_since, self._keys.start, self._keys.end, self._origin, details)
        return request._replace(kind=READ) if at_once else request

    def take(self, batch: ChangeBatch) -> None:
        changes = deque((*self._changes, *batch.changes))
        # A single assignment, so that an exception from a signal handler cannot leave a partial update.
        self._changes, self._next_since, self._has_batch = changes, batch.revision, True
        if not changes:
            self.revision = batch.revision
            self._uses_basic_query = False  # the nodes may have been upgraded

    def fall_back(self, error: Unsupported) -> None:
        """Fall back to the basic query for an older node. Raise `error` if that query cannot serve this watch."""
        if self._uses_basic_query or self._details != WatchDetails():
            raise error
        self._uses_basic_query = True

    def next(self) -> Change | None:
        """Return the next buffered change, or None if the buffer is empty."""
        changes = self._changes
        if not changes:
            return None
        change = changes[0]
        if len(changes) == 1:
            self.revision = self._next_since
        elif changes[1].revision != change.revision:
            self.revision = change.revision
        del changes[0]  # not `popleft()`: a signal handler can raise after a call, which would lose the change
        return change

    def next_batch(self) -> ChangeBatch | None:
        """Return all buffered changes, or None if no response has arrived since the last call."""
        if not self._has_batch:
            return None
        batch = ChangeBatch(list(self._changes), self._next_since)
        self._changes, self._has_batch, self.revision = deque(), False, batch.revision
        return batch
