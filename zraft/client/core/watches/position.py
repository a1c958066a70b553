"""The position of a stream of changes, from which its next request follows.

A node reports a revision that is too large for one response as compacted. The stream then asks again for fragments, and
delivers the revision once it is complete. Fragment offsets are the same on all nodes, so any of them can send the next
one.

A stream is *established* by its first response. From then on it also gets the newest compacted changes, so a compaction
does not end it while it moves between nodes. A start revision that is already compacted still fails.
"""

from typing import NamedTuple

from zraft.client.core.changes import ChangeBatch
from zraft.client.core.request_types import Origin, Request, WatchFragment, watch
from zraft.errors import Compacted, ZraftError
from zraft.protocol.query_schema import WatchDetails


class Selection(NamedTuple):
    """Which changes a watch receives.

    Attributes:
        details: What each change includes.
        outlives_compaction: Whether the watch, like one in etcd, stays established when its reader falls behind.
        takes_fragments: Whether it fetches a revision that is too large for one response, or fails as compacted.
    """

    start: bytes
    end: bytes | None
    details: WatchDetails
    outlives_compaction: bool = False
    takes_fragments: bool = True

    def established(self) -> Selection:
        return self._replace(details=self.details._replace(established=True))


def batch_after(batch: ChangeBatch, revision: int) -> ChangeBatch:
    return ChangeBatch([change for change in batch.changes if change.revision > revision], batch.revision)


class WatchPosition:
    """All changes up to revision `since` have arrived. `offset` is that of the next fragment, if one is expected."""

    def __init__(self, selection: Selection, since: int, origin: Origin | None = None) -> None:
        self.selection = selection
        self.since = since
        self.origin = origin or Origin.of(since)
        self.offset: int | None = None
        self._fragments: list[WatchFragment] = []

    @property
    def is_established(self) -> bool:
        return self.selection.details.established

    def next_request(self) -> Request:
        details = self.selection.details
        if self.offset is not None:
            details = details._replace(offset=self.offset)
        return watch(self.since, self.selection.start, self.selection.end, self.origin, details)

    def take(self, result: ChangeBatch | WatchFragment, since: int, offset: int | None) -> ChangeBatch | None:
        """Advance by the result of a request from this revision and offset. Return the next whole revisions, if any."""
        if offset != self.offset:
            return None
        if since != self.since:  # another response came first
            if offset is not None or isinstance(result, WatchFragment) or result.revision < self.since:
                return None
            result = batch_after(result, self.since)
        if isinstance(result, WatchFragment):
            self._fragments.append(result)
            self.since, self.offset = result.revision, result.offset
            return None
        if self._fragments:
            if result.revision <= self.since:
                return None  # another node has yet to apply the fragmented revision
            earlier = [change for fragment in self._fragments for change in fragment.changes]
            result, self._fragments = ChangeBatch(earlier + result.changes, result.revision), []
        self.since, self.offset = result.revision, None
        if not self.is_established:
            self.selection = self.selection.established()
        return result

    def adapt_to(self, error: ZraftError) -> ZraftError | None:
        """Adapt the next request to this error. If no other request would succeed, return the error for the watch."""
        may_ask = self.selection.takes_fragments and self.offset is None
        if may_ask and type(error) is Compacted and error.since > self.since:
            self.offset = 0
            return None
        return error
