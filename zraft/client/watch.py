"""Tracks the position of a watch, for both clients.

A watch is a sequence of long-poll requests, served by `zraft.actors.applier.watches`. Each request starts at the
revision where the previous response ended, so a watch survives lost connections and elections without gaps or
duplicates.

A node reports a revision that is too large for one response as compacted, which clients of all versions understand. The
watch then asks again for fragments, and delivers the revision once it is complete. Fragment offsets are the same on all
nodes, so any leader can send the next one.
"""

from __future__ import annotations

from collections import deque

from zraft.client import txn
from zraft.client.requests import Data, Origin, Request, WatchFragment, watch
from zraft.client.txn import Keys
from zraft.client.values import Change, ChangeBatch
from zraft.errors import Compacted, Unsupported, ZraftError
from zraft.protocol.kinds import RequestKind
from zraft.protocol.query_schema import WatchDetails
from zraft.protocol.rejections import Reason, reason_of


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
        self._offset: int | None = None  # of the next fragment, or None while the watch does not ask for fragments
        self._fragments: tuple[WatchFragment, ...] = ()
        self._compacted_since = 0  # from the error that made the watch ask for fragments
        self._has_batch = False  # whether `next_batch` has yet to return the last response
        self._origin = Origin(None if since else 0)  # revision 0 is the same in every cluster
        self._next_since = self.revision = since

    def next_request(self, at_once: bool = False) -> Request:
        """Build the next request. With `at_once`, the node responds immediately even if nothing has changed."""
        details = None if self._uses_basic_query else self._details
        if details is not None and self._offset is not None:
            details = details._replace(offset=self._offset)
        request = watch(self._next_since, self._keys.start, self._keys.end, self._origin, details)
        return request._replace(kind=RequestKind.READ) if at_once else request

    def take(self, batch: ChangeBatch | WatchFragment) -> None:
        """Buffer a response. No call separates the assignments, so a signal handler cannot leave a partial update."""
        if isinstance(batch, WatchFragment):
            self._fragments, self._offset, self._next_since = (*self._fragments, batch), batch.offset, batch.revision
            return
        if self._fragments and batch.revision <= self._next_since:
            return  # a new leader has yet to apply the fragmented revision
        earlier = [change for fragment in self._fragments for change in fragment.changes]
        changes = deque((*self._changes, *earlier, *batch.changes))
        self._changes, self._next_since, self._has_batch = changes, batch.revision, True
        self._fragments, self._offset = (), None
        if not changes:
            self.revision = batch.revision
            self._uses_basic_query = False  # the nodes may have been upgraded

    def recovers_from(self, error: ZraftError) -> bool:
        """Adapt the next request to this error. Return False if no other request would succeed."""
        if self._offset == 0 and reason_of(error) is Reason.UNKNOWN_WATCH_FIELD:
            self._offset = None
            raise Compacted(self._compacted_since) from None
        if self._uses_basic_query or self._details is None:
            return False
        if isinstance(error, Unsupported) and self._details == WatchDetails():  # a 0.1.0 node
            self._uses_basic_query = True
            return True
        if type(error) is Compacted and self._offset is None and error.since > self._next_since:
            self._offset, self._compacted_since = 0, error.since
            return True
        return False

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


class StreamPosition(WatchPosition):
    """The position of a watch that, like a stream in etcd, is not canceled by a compaction while it keeps up.

    It is established by its first response at the latest, so a start revision that is already compacted still fails.
    """

    _details: WatchDetails
    _is_supported = True

    def take(self, batch: ChangeBatch | WatchFragment) -> None:
        super().take(batch)
        self._details = self._details._replace(established=self._is_supported)

    def recovers_from(self, error: ZraftError) -> bool:
        if self._details.established and reason_of(error) is Reason.UNKNOWN_WATCH_FIELD:
            self._is_supported = False
            self.take(ChangeBatch([], self._next_since))  # lets the caller repeat a progress request, which also failed
            return True
        return super().recovers_from(error)
