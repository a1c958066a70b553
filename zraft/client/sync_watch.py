"""The watch of the blocking client."""

import os
import time
from collections.abc import Callable

from zraft.client.core.core import ClientCore
from zraft.client.core.watches.position import Selection
from zraft.client.core.watches.streams import Subscription
from zraft.client.durations import Duration
from zraft.client.io.thread import ChangeSignal, ClientThread
from zraft.client.values import Change, ChangeBatch
from zraft.client.waiting import THREADS
from zraft.client.watch import BaseWatch
from zraft.errors import Closed, InvalidRequest, ZraftError
from zraft.net.native_threads import native

# How often a waiting watch checks that the client's background thread is still alive.
LIVENESS_CHECK_SECONDS = 1.0


class Watch(BaseWatch):
    """An endless iterator from `Client.watch` that yields every change exactly once, in revision order.

        for change in client.watch("config/", prefix=True):
            print(change.key, change.value)  # the value is None after a deletion

    A watch survives lost connections, elections and restarts, and waits while the cluster is unavailable. It receives
    up to 4 MiB of changes in the background. Only one thread may read it at a time. To stop it, drop all references to
    it or call `close` from any thread. As a context manager, it closes on exit.

    Raises:
        Compacted: The next changes are no longer in the history, or the cluster was replaced.
        Closed: The client is closed.
        InvalidRequest: Another thread is reading the watch.
    """

    _waiting = THREADS

    def __init__(self, selection: Selection, since: int, serving: Callable[[], ClientThread], prefix: bytes) -> None:
        self._signal = ChangeSignal()
        self._serving = serving
        self._thread: ClientThread | None = None  # that runs the reader's subscription
        self._read_by: dict[int, int] = {}  # the reading thread by process id, because a fork drops the other threads
        super().__init__(selection, since, self._signal.announce, prefix)

    def __enter__(self) -> Watch:
        return self

    def __exit__(self, *_: object) -> None:
        self.close()

    def __iter__(self) -> Watch:
        return self

    def __next__(self) -> Change:
        try:
            change = self.next(None)
        except Closed:
            if not self._closed:
                raise
            change = None
        if change is None:
            raise StopIteration
        return change

    def next(self, timeout: Duration | None) -> Change | None:
        """Wait for the next change.

        Args:
            timeout: How long to wait, or None to wait forever.

        Returns:
            The change, or None after the timeout.

        Raises:
            Compacted, Closed: See `Watch`.
        """
        return self._next(self._reader.next, timeout)

    def next_batch(self, timeout: Duration | None) -> ChangeBatch | None:
        """Wait for the next batch of changes. The changes of one revision are never split across batches.

        While nothing changes, an empty batch arrives about every 5 seconds to report the current revision.

        Args:
            timeout: How long to wait, or None to wait forever.

        Returns:
            The batch, or None after the timeout.

        Raises:
            Compacted, Closed: See `Watch`.
        """
        return self._next(self._reader.next_batch, timeout)

    def _next[T](self, take: Callable[[], T | None], timeout: Duration | None) -> T | None:
        deadline, caller = self._deadline(timeout), native.get_ident()
        # Not a lock, for which a signal handler that interrupts the reader would wait forever.
        if self._read_by.setdefault(os.getpid(), caller) != caller:
            raise InvalidRequest(
                "another thread is reading this watch: read it in one thread, and pass the changes on in a queue"
            )
        try:
            return (None if self._closed else take()) or self._wait_for(take, deadline)
        finally:
            self._read_by = {}  # not `clear()`: a signal handler can raise after a call, which would lose the change

    def _wait_for[T](self, take: Callable[[], T | None], deadline: float) -> T | None:
        signal = None
        while not self._closed:
            # Checked before the last changes are taken.
            has_ended = self._reader.subscription.has_ended or self._running_thread() is None
            taken = take()
            if taken is not None:
                return taken
            if has_ended:
                self._resume()
            elif signal is None or signal.is_done:
                signal = self._signal.expect()
            elif not signal.wait(min(left := deadline - time.monotonic(), LIVENESS_CHECK_SECONDS)) and left <= 0:
                return None
        raise Closed("this watch is closed")

    def close(self) -> None:
        """Stop the watch, ending any loop that iterates over it. The call is thread-safe and idempotent."""
        self._closed = True
        self._signal.announce()
        self._unsubscribe()

    def _running_thread(self) -> ClientThread | None:
        """Return the thread of the subscription, unless it no longer serves this caller, as after a fork."""
        thread = self._thread
        return thread if thread is not None and thread.serving() is thread else None

    def _subscribe(self, subscription: Subscription) -> None:
        self._unsubscribe()
        self._thread, self._reader.subscription = None, subscription
        try:
            thread = self._serving()
            thread.act(lambda core: core.streams.add(subscription))
        except ZraftError as error:
            return subscription.end(error)
        self._thread = thread  # last, so that the next call subscribes again if an exception interrupts this one
        if self._closed:  # by another thread, which has missed this subscription
            self._unsubscribe()

    def _act(self, action: Callable[[ClientCore], object]) -> None:
        if (thread := self._running_thread()) is not None:
            thread.act(action)
