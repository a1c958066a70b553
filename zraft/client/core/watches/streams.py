"""Runs a client's watches in the background. Watches of the same changes share one *stream* of requests.

Each request starts at the revision up to which the stream has received changes, so a watch survives lost connections
and elections without gaps or duplicates. The requests are feeds, each of which yields many responses
(`zraft.actors.applier.watch_groups`).

Without sharing, a node would send each change once for every watch. But watches start at different revisions, and are
read at different speeds. So each has its own buffer, a `Subscription`, which:

1. joins a stream that has the same selection, revision and cluster, or else starts one;
2. moves to another stream of that selection when a batch of that stream spans its position (`_merge`);
3. ends on an error, when its reader is gone, or when its buffer is full, so that a slow reader delays no other.

Invariants:

- A stream stops with its last subscription, and has at most one `call`. One progress request may run beside it.
- Responses may overlap, but a subscription is given only the changes after its `received`, in whole revisions.
- A response that starts after the stream's position would leave a gap. It is dropped, and the request is sent again.

Its gain: `benchmarks/fast_paths.py --paths shared-streams`.
"""

import copy
from collections import deque
from collections.abc import Callable
from functools import partial
from math import inf
from typing import Any, NamedTuple

from zraft.client.core.calls.call import Call, OnDone
from zraft.client.core.changes import ChangeBatch
from zraft.client.core.cluster.cluster_check import ClusterCheck
from zraft.client.core.request_types import Origin, Request
from zraft.client.core.watches.position import Selection, WatchPosition, batch_after
from zraft.errors import ZraftError
from zraft.flow import limits
from zraft.protocol.kinds import RequestKind
from zraft.protocol.rejections import Reason, reason_of

CHANGE_BYTES = 256  # the memory of a change, without its key and values


class Delivery(NamedTuple):
    batch: ChangeBatch
    total_bytes: int  # of all batches of its subscription, up to and including this one


class Subscription:
    """The changes after revision `since` for one watch, until the subscription ends.

    The core writes it and the watch reads it, possibly in another thread, so each attribute has a single writer.

    Args:
        origin: The cluster to which `since` refers.
        has_reader: Returns whether anybody can still read the given subscription.
        on_news: Called by the core after each delivery, and at the end.

    Attributes:
        received: The revision up to which all changes have been delivered.
        stream: The stream that feeds it, or None before `Streams.add` and after the end.
        deliveries: The unread batches that have changes. The reader removes them.
        read_bytes: The `total_bytes` of the last delivery that the reader has removed.
        progress: The latest batch without changes. All changes up to its revision were delivered before it.
        has_ended: Whether nothing more will arrive. Without an `error`, the buffer was full or the watch was closed.
    """

    def __init__(
        self,
        selection: Selection,
        since: int,
        origin: Origin,
        has_reader: Callable[[Subscription], bool],
        on_news: Callable[[], None],
    ) -> None:
        self.selection = selection
        self.received = since
        self.origin = origin
        self.deliveries: deque[Delivery] = deque()
        self.read_bytes = 0
        self.progress: ChangeBatch | None = None
        self.error: ZraftError | None = None
        self.has_ended = False
        self.stream: _Stream | None = None
        self._total_bytes = 0
        self._has_reader = has_reader
        self._on_news = on_news

    def deliver(self, batch: ChangeBatch, size_bytes: int) -> bool:
        """Buffer the next batch. Return whether there is room, and a reader, for more."""
        self.received = batch.revision
        if batch.changes:
            self._total_bytes += size_bytes
            self.deliveries.append(Delivery(batch, self._total_bytes))
        else:
            self.progress = batch
        self._on_news()
        return self._total_bytes - self.read_bytes < limits.MAX_BUFFERED_WATCH_BYTES and self._has_reader(self)

    def end(self, error: ZraftError | None = None) -> None:
        self.stream = None
        self.error = error
        self.has_ended = True
        self._on_news()

    def raise_once(self) -> None:
        """Raise the error, if there is one that has not been raised. The reader calls this after the end."""
        if self.error is not None:
            try:
                raise self.error
            finally:
                self.error = None  # also breaks a reference cycle, which would keep the caller's variables alive


class _Stream:
    """The subscriptions that have received the same changes, and the call that brings the next ones."""

    call: Call | None = None
    has_begun = False  # the leader checks the start revision, and binds the stream to its cluster
    progress: Call | None = None
    asks_again = False  # once `progress` has ended, because two such requests could bring the same changes

    def __init__(self, position: WatchPosition) -> None:
        self.position = position
        self.selection = position.selection  # the key in `Streams`; the position's own changes once it is established
        self.subscriptions: dict[Subscription, None] = {}  # an ordered set

    def add(self, subscription: Subscription) -> None:
        self.subscriptions[subscription] = None
        subscription.stream = self
        subscription.origin = self.position.origin


class Streams:
    """The streams of one client. It does no I/O, and sends requests through the core's `submit`."""

    def __init__(
        self, submit: Callable[[Request, float, OnDone], Call], cancel: Callable[[Call], None], cluster: ClusterCheck
    ) -> None:
        self._submit = submit
        self._cancel = cancel
        self._cluster = cluster
        self._by_selection: dict[Selection, list[_Stream]] = {}
        self._by_call: dict[Call, _Stream] = {}

    def add(self, subscription: Subscription) -> None:
        """Start delivering changes, from a stream at the same revision if there is one."""
        selection = subscription.selection
        since = subscription.received
        origin = subscription.origin
        if (error := self._cluster.watch_error(origin)) is not None:
            return subscription.end(error)
        streams = self._by_selection.setdefault(selection, [])
        for stream in _shared(streams):
            if (stream.position.since, stream.position.origin.cluster_id) == (since, origin.cluster_id):
                return stream.add(subscription)
        stream = _Stream(WatchPosition(selection, since, origin))
        streams.append(stream)
        stream.add(subscription)
        self._request(stream)

    def remove(self, subscription: Subscription) -> None:
        """End a subscription, and its stream if it was the last one."""
        if (stream := subscription.stream) is not None:
            del stream.subscriptions[subscription]
            subscription.end()
            if not stream.subscriptions:
                self._stop(stream)

    def request_progress(self, subscription: Subscription) -> None:
        """Ask for the changes up to now, so that a batch arrives soon even if there are none."""
        if (stream := subscription.stream) is not None and not subscription.deliveries:
            self._ask_for_progress(stream)

    def _ask_for_progress(self, stream: _Stream) -> None:
        position, stream.asks_again = stream.position, stream.progress is not None
        if not stream.asks_again:
            on_done = partial(self._on_progress, stream, position.since, position.offset)
            call = self._submit(position.next_request()._replace(kind=RequestKind.READ), inf, on_done)
            stream.progress = None if call.done else call

    def request_again(self, is_misplaced: Callable[[Call], bool]) -> None:
        """Replace the pending requests that should go to another node. Only the leader serves a stream's first one."""
        for call, stream in list(self._by_call.items()):
            if call.link is not None and stream.has_begun and stream.position.offset is None and is_misplaced(call):
                self._request(stream)

    def on_partial(self, call: Call, since: int, batch: ChangeBatch) -> None:
        """Handle one of the responses to a feed, which has the changes after revision `since`."""
        stream = self._by_call[call]
        if since > stream.position.since:  # the previous response was lost
            self._request(stream)
        else:
            self._take(stream, since, None, batch)

    def _request(self, stream: _Stream) -> None:
        """Send the next request, in place of any that is pending."""
        self._withdraw(stream)
        position = stream.position
        request = position.next_request()._replace(kind=RequestKind.FEED)
        if position.offset is None:  # a retry continues from the latest response, which may be a minute further on
            request = request._replace(
                is_for_leader=not stream.has_begun, body_at=lambda _: position.next_request().body
            )
        on_done = partial(self._on_done, stream, position.since, position.offset)
        call = self._submit(request, inf, on_done)
        if not call.done:
            stream.call = call
            self._by_call[call] = stream

    def _withdraw(self, stream: _Stream) -> None:
        if stream.call is not None:
            self._cancel(stream.call)
            del self._by_call[stream.call]
            stream.call = None

    def _on_done(self, stream: _Stream, since: int, offset: int | None, result: Any, error: ZraftError | None) -> None:
        position = stream.position
        if error is None:
            self._take(stream, since, offset, result)
        elif reason_of(error) is Reason.CREDENTIALS_UNKNOWN:
            return self._stop(stream, error)  # another request would wait forever for a connection
        # An error for another position concerns changes that have arrived.
        elif (since, offset) == (position.since, position.offset) and (final := position.adapt_to(error)) is not None:
            return self._stop(stream, final)
        if stream.subscriptions:
            self._request(stream)

    def _on_progress(
        self, stream: _Stream, since: int, offset: int | None, result: Any, error: ZraftError | None
    ) -> None:
        stream.progress = None
        if error is None:
            was_established = stream.position.is_established
            self._take(stream, since, offset, result)  # the pending request stays, and what it repeats is skipped
            if stream.subscriptions and stream.position.is_established != was_established:
                self._request(stream)  # a compaction would cancel the pending one
        if stream.asks_again and stream.subscriptions:
            self._ask_for_progress(stream)

    def _take(self, stream: _Stream, since: int, offset: int | None, result: Any) -> None:
        """Deliver what is new in the result of a request from this revision and offset."""
        before = stream.position.since
        batch = stream.position.take(result, since, offset)
        if batch is None:
            return
        stream.has_begun = True
        streams = self._by_selection[stream.selection]
        if len(streams) > 1:
            for other in _shared(streams):
                if other is not stream and before <= other.position.since <= batch.revision:
                    self._merge(other, stream)
        self._publish(stream, batch, before)

    def _merge(self, other: _Stream, stream: _Stream) -> None:
        """Replace `other` with `stream`, whose latest batch has the changes that both were waiting for."""
        for subscription in other.subscriptions:
            stream.add(subscription)
        other.subscriptions = {}
        if other.progress is not None:
            self._ask_for_progress(stream)
        self._stop(other)

    def _publish(self, stream: _Stream, batch: ChangeBatch, since: int) -> None:
        size_bytes = _size_of(batch)
        finished = []
        for subscription in stream.subscriptions:
            unseen = batch if subscription.received == since else batch_after(batch, subscription.received)
            if not subscription.deliver(unseen, size_bytes):
                finished.append(subscription)
        for subscription in finished:
            self.remove(subscription)

    def _stop(self, stream: _Stream, error: ZraftError | None = None) -> None:
        self._withdraw(stream)
        if stream.progress is not None:
            self._cancel(stream.progress)
            stream.progress = None
        selection = stream.selection
        self._by_selection[selection].remove(stream)
        if not self._by_selection[selection]:
            del self._by_selection[selection]
        subscriptions, stream.subscriptions = stream.subscriptions, {}
        for subscription in subscriptions:
            subscription.end(copy.copy(error))  # raising an exception modifies it


def _shared(streams: list[_Stream]) -> list[_Stream]:
    """Return the streams that other watches may join.

    A watch with `outlives_compaction` needs its own stream: by joining an established one, it would skip the check that
    its start revision has not been compacted, on which etcd's clients rely.
    """
    return [stream for stream in streams if not stream.selection.outlives_compaction]


def _size_of(batch: ChangeBatch) -> int:
    size_bytes = 0
    for change in batch.changes:
        size_bytes += CHANGE_BYTES + len(change.key) + len(change.value or b"")
        if change.previous is not None:
            size_bytes += CHANGE_BYTES + len(change.previous.value)
    return size_bytes
