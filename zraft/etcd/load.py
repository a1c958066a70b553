"""The limits that bound the gateway's memory, and its time in the event loop. gRPC and JSON clients share them."""

from __future__ import annotations

import asyncio
import logging
import resource
import time
import zlib
from collections import Counter, OrderedDict
from collections.abc import Callable
from math import ceil
from typing import TYPE_CHECKING, ParamSpec, TypeVar

from zraft.etcd.errors import Code, EtcdError, invalid
from zraft.etcd.lists import ListQueue

if TYPE_CHECKING:
    from zraft.etcd.transport.certificates import Certificates

MAX_CONNECTIONS = 16_384
MAX_PROBE_CONNECTIONS = 256
MAX_STREAMS = 65_536
"""Open calls of any kind, including watches and lock waiters. Calls that end by themselves may exceed it by
`MAX_REQUESTS`, or waiters could block the call that releases their lock.
"""

MAX_REQUESTS = 5_000
"""Unary requests that wait for the cluster. etcd sheds load at the same backlog."""

MAX_ABANDONED = 32
OVERLOAD_SECONDS = 1.0
"""Clients that time out and retry can queue work on the nodes faster than it completes. So once the cluster is working
on `MAX_ABANDONED` requests that nobody waits for, that becomes the limit for requests with a timeout below
`OVERLOAD_SECONDS`, for the same duration.
"""

MAX_RECEIVED_BYTES = MAX_UNSENT_BYTES = 128 * 1024 * 1024

MAX_BATCHED_BYTES = 64 * 1024 * 1024
"""The requests in the batches of all streams. Beyond this, a batch ends at `SMALL_BYTES`."""

MAX_ENCODING_BYTES = 8 * 1024 * 1024
"""Encoding a response as JSON takes four times its size, and is slower than reading it. Beyond this, lists wait."""

SMALL_BYTES = 4096
"""Smaller messages are limited only in number, so that large ones cannot crowd out lease renewals."""

RECEIVE_TIMEOUT_SECONDS = 60.0
"""The time limit for receiving one request, or the first bytes of a connection."""

SLOW_READER_SECONDS = 5.0
"""While the response buffers are full, a client must read a tenth of its backlog in this time."""

MANY_KEYS = 1000
"""A response with more keys takes milliseconds to build, so it is built in a thread."""

ENCODINGS = ("gzip", "deflate")

POLL_SECONDS = 0.05

P = ParamSpec("P")
T = TypeVar("T")

log = logging.getLogger(__name__)


async def compute(is_long: bool, function: Callable[P, T], *args: P.args, **kwargs: P.kwargs) -> T:
    """Call `function`, in a thread if `is_long`, so that it does not delay lease renewals."""
    return await asyncio.to_thread(function, *args, **kwargs) if is_long else function(*args, **kwargs)


def decompress(data: bytes, encoding: str, limit: int) -> bytes:
    """Return a request of at most `limit` bytes, without ever allocating much more. Raises `EtcdError`."""
    if encoding not in ENCODINGS:
        raise EtcdError(Code.UNIMPLEMENTED, f"zraft-etcd does not support the compression {encoding!r}: use gzip")
    stream = zlib.decompressobj(_window_bits(data, encoding))
    try:
        result = stream.decompress(data, limit + 1)
    except zlib.error as error:
        raise invalid(f"the request is not valid {encoding} data: {error}") from None
    if len(result) > limit:
        text = f"grpc: received message after decompression larger than max ({limit} bytes)"
        raise EtcdError(Code.RESOURCE_EXHAUSTED, text)
    if not stream.eof or stream.unused_data:
        raise invalid(f"the request is not exactly one complete {encoding} stream")
    return result


def _window_bits(data: bytes, encoding: str) -> int:
    """Select the container. Some HTTP clients omit the zlib header of `deflate`."""
    if encoding == "gzip":
        return 16 + zlib.MAX_WBITS
    return zlib.MAX_WBITS if data and data[0] & 0xF == zlib.DEFLATED else -zlib.MAX_WBITS


def too_many_requests() -> EtcdError:
    """Return the error for a request that was rejected before it was executed."""
    return EtcdError(Code.RESOURCE_EXHAUSTED, "etcdserver: too many requests")


def response_dropped() -> EtcdError:
    """Return the error for a request that was executed. To clients, UNAVAILABLE means that the outcome is unknown."""
    return EtcdError(Code.UNAVAILABLE, "zraft-etcd: response dropped, because clients are reading too slowly")


def incomplete_request() -> EtcdError:
    return EtcdError(Code.DEADLINE_EXCEEDED, "zraft-etcd: timeout while receiving the request")


class Load:
    """The resources in use, and all else that metrics report. Whoever adds to a gauge also subtracts from it."""

    def __init__(self, certificates: Certificates | None = None) -> None:
        self.certificates = certificates
        self.reload_errors = 0  # the problems with TLS and identity files in the latest check
        self.connections = ConnectionTable()
        self.streams = 0
        self.requests = 0
        self.received_bytes = 0
        self.batched_bytes = 0
        self.unsent_bytes = 0
        self.encoding_bytes = 0
        self.short_lists, self.long_lists = ListQueue(), ListQueue()
        self.handled: Counter[tuple[str, int]] = Counter()  # by gRPC path and status code
        self._abandoned = 0
        self._overloaded_until = 0.0

    def admits_stream(self, is_long: bool) -> bool:
        return self.streams < MAX_STREAMS + (0 if is_long else MAX_REQUESTS)

    def admits_request(self) -> bool:
        return self.requests < MAX_REQUESTS

    def can_meet(self, timeout_seconds: float) -> bool:
        """Return False if a request with this timeout would probably expire in a queue."""
        return (
            timeout_seconds >= OVERLOAD_SECONDS
            or self.requests < MAX_ABANDONED
            or time.monotonic() > self._overloaded_until
        )

    def abandon(self, handler: asyncio.Task[None], size: int) -> None:
        """Keep counting a request whose client gave up, because canceling it would not recall it from the nodes."""

        def release(_: object) -> None:
            limit.cancel()
            self._abandoned -= 1
            self.requests -= 1
            self.received_bytes -= size

        self._abandoned += 1
        self.requests += 1
        self.received_bytes += size
        if self._abandoned >= MAX_ABANDONED:
            self._overloaded_until = time.monotonic() + OVERLOAD_SECONDS
        limit = handler.get_loop().call_later(OVERLOAD_SECONDS, handler.cancel)
        handler.add_done_callback(release)

    def can_receive(self, size: int) -> bool:
        """Return whether a call may hold `size` bytes of requests."""
        return size <= SMALL_BYTES or self.received_bytes <= MAX_RECEIVED_BYTES

    def can_batch(self, size: int) -> bool:
        """Return whether a batch of `size` bytes may take another request."""
        return size < SMALL_BYTES or self.batched_bytes < MAX_BATCHED_BYTES

    def can_send(self, size: int) -> bool:
        """Return whether a response may be buffered. One may exceed the limit, so that any range can be read."""
        return size <= SMALL_BYTES or self.unsent_bytes <= MAX_UNSENT_BYTES

    async def wait_to_send(self, size: int) -> None:
        """Wait until a response may be buffered. Streams do so, because they cannot drop a response."""
        while not self.can_send(size):
            await asyncio.sleep(POLL_SECONDS)

    async def wait_to_send_list(self, size: int) -> None:
        """Wait until a list may leave its queue, which no longer bounds its memory from then on."""
        while not self.can_send(size) or self.encoding_bytes > MAX_ENCODING_BYTES:
            await asyncio.sleep(POLL_SECONDS)

    def evict_if_slow(self, transport: asyncio.Transport, backlog: int, sent: int) -> bool:
        """Disconnect a client that took too little of its `backlog` in `SLOW_READER_SECONDS`, if others need room."""
        if sent >= backlog // 10 or self.can_send(backlog):
            return False
        log.warning(
            "disconnecting the slow client %s with %d unread bytes", transport.get_extra_info("peername"), backlog
        )
        transport.abort()
        return True


class ConnectionTable:
    """The open connections. At the limit, a new one replaces the one that has been idle longest.

    A connection is pending until it has completed any TLS handshake and sent data. Beyond a tenth of the limit, pending
    ones replace each other, so that clients without a certificate cannot displace all authenticated ones.
    """

    def __init__(self, limit: int = MAX_CONNECTIONS, share_of_files: float = 0.9) -> None:
        max_files = resource.getrlimit(resource.RLIMIT_NOFILE)[0]
        # The connections to the nodes need file descriptors too.
        self.limit = min(limit, ceil(max_files * share_of_files)) if max_files > 0 else limit
        self.open: set[asyncio.Transport] = set()
        self._pending: OrderedDict[asyncio.Transport, None] = OrderedDict()
        self._idle: OrderedDict[asyncio.Transport, None] = OrderedDict()

    def add(self, transport: asyncio.Transport) -> None:
        self.open.add(transport)
        self._pending[transport] = None
        if len(self.open) > self.limit:
            replaces_idle = self._idle and len(self._pending) <= ceil(self.limit / 10)
            oldest = next(iter(self._idle if replaces_idle else self._pending))  # itself, if all others are busy
            self.remove(oldest)
            oldest.abort()

    def remove(self, transport: asyncio.Transport) -> None:
        self.open.discard(transport)
        self._pending.pop(transport, None)
        self._idle.pop(transport, None)

    def mark_established(self, transport: asyncio.Transport) -> None:
        self._pending.pop(transport, None)
        self.mark_idle(transport)

    def mark_busy(self, transport: asyncio.Transport) -> None:
        self._idle.pop(transport, None)

    def mark_idle(self, transport: asyncio.Transport) -> None:
        if transport in self.open:
            self._idle[transport] = None
