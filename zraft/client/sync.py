"""The client for threads: any number may share one, and what they ask at the same time travels together."""

from __future__ import annotations

import inspect
import sys
import time
import weakref
from collections.abc import Callable, Iterable
from contextlib import suppress
from functools import partial
from math import inf
from os import PathLike
from typing import Any, Concatenate, ParamSpec, TypeVar

from zraft.client.attempt import Attempt, until_committed
from zraft.client.clock import slept
from zraft.client.contention import Turns
from zraft.client.credentials import find_key
from zraft.client.durations import Duration, to_seconds
from zraft.client.endpoints import resolve_endpoints
from zraft.client.leases import REVOKE_SECONDS, HeldLease, KeptLease
from zraft.client.operations import OPERATIONS, At, Fence, Operations, Step, Steps, describe
from zraft.client.requests import Change, Data, Request
from zraft.client.survey import STATUS_SECONDS
from zraft.client.thread import FOREVER_SECONDS, Answer, ClientThread, run_apart
from zraft.client.txn import Keys
from zraft.client.values import ChangeBatch, KeyValue
from zraft.client.waiting import THREADS, finish
from zraft.client.watch import WatchPosition
from zraft.errors import Closed, Unavailable, Unsupported, ZraftError
from zraft.statemachine.query_schema import Details

P = ParamSpec("P")
T = TypeVar("T")

# How often a watch that waits looks whether the thread that it waits for is still there.
LOOK_SECONDS = 1.0


def blocking(operation: Callable[Concatenate[Operations, P], Steps[T]]) -> Callable[Concatenate[Client, P], T]:
    """The method of `Client` that does `operation`."""

    def method(self: Client, /, *args: P.args, **kwargs: P.kwargs) -> T:
        timeout: Any = kwargs.get("timeout")
        return self._run(operation(OPERATIONS, *args, **kwargs), timeout)

    describe(method, operation, "Client")
    return method


class Client:
    """A client of a zraft cluster. Thread-safe; a context manager.

    `endpoints`: ``tcp://host:port`` of some nodes (one text with commas will do), asked in this order; None:
    ``ZRAFT_ENDPOINTS``, else ``tcp://127.0.0.1:7101`` to ``:7103``. `timeout`: seconds that a call may take; each
    method takes another one. `key`: the file with this program's key, for a cluster that has keys; None: ``ZRAFT_KEY``,
    else none. Raises `ConfigError` where an endpoint is none, or the file is no key.

    Keys and values are bytes, or str that is encoded as UTF-8. All methods raise, as `ZraftError`:

    - `Unavailable`: not answered in time, and surely not applied (a read never is);
    - `OutcomeUnknown`: not answered in time, and perhaps applied, now or later;
    - `InvalidRequest`: refused for what it is, for instance a value of more than 1 MiB.

    A write is applied at most once, however often the client had to send it.
    """

    def __init__(
        self,
        endpoints: str | Iterable[str] | None = None,
        timeout: Duration = 5.0,
        key: str | PathLike[str] | None = None,
        *,
        credentials: str | PathLike[str] | None = None,
    ) -> None:
        self._endpoints = resolve_endpoints(endpoints)
        self._credentials = find_key(credentials, key)
        self._timeout = to_seconds(timeout, "timeout", minimum=-inf)
        self._turns = Turns(THREADS)
        self._closed = False
        self._thread = ClientThread(self._endpoints, self._credentials)
        # The thread holds no reference to the client: a client that is dropped without being closed ends it.
        self._finalizer = weakref.finalize(self, self._thread.request_stop)
        self._finalizer.atexit = False  # handlers for the exit may still call

    def __reduce__(self) -> tuple[type[Client], tuple[tuple[str, ...], float, str]]:
        """Pickled for another process, it has a connection and a session of its own there, as after a fork."""
        return type(self), (self._endpoints, self._timeout, self._credentials.path if self._credentials else "")

    def __enter__(self) -> Client:
        return self

    def __exit__(self, *_: object) -> None:
        self.close()

    def close(self) -> None:
        """End the session, the thread and the sockets. Calls of other threads fail. Closing again does nothing."""
        self._closed = True
        self._finalizer.detach()
        self._thread.request_stop()
        self._thread.join()

    set = blocking(Operations.set)
    get = blocking(Operations.get)
    get_entry = blocking(Operations.get_entry)
    get_many = blocking(Operations.get_many)
    set_many = blocking(Operations.set_many)
    range = blocking(Operations.range)
    revision = blocking(Operations.revision)
    delete = blocking(Operations.delete)
    delete_prefix = blocking(Operations.delete_prefix)
    cas = blocking(Operations.cas)
    compact_history = blocking(Operations.compact_history)
    txn = blocking(Operations.txn)
    grant_lease = blocking(Operations.grant_lease)
    renew_lease = blocking(Operations.renew_lease)
    revoke_lease = blocking(Operations.revoke_lease)
    show_lease = blocking(Operations.show_lease)
    leases = blocking(Operations.leases)
    status = blocking(Operations.status)
    members = blocking(Operations.members)
    add_member = blocking(Operations.add_member)
    remove_member = blocking(Operations.remove_member)
    promote_member = blocking(Operations.promote_member)
    set_members = blocking(Operations.set_members)
    finalize_upgrade = blocking(Operations.finalize_upgrade)
    transfer_leadership = blocking(Operations.transfer_leadership)
    inject_fault = blocking(Operations.inject_fault)
    snapshot = blocking(Operations.snapshot)
    read_snapshot = blocking(Operations.read_snapshot)

    # Aliases: the names in 0.1.0 and 0.2.0.
    compact = snapshot
    forget = compact_history

    def watch(
        self,
        key: Data | Keys,
        *,
        prefix: bool = False,
        since: int | None = None,
        previous: bool = False,
        keys_only: bool = False,
        puts: bool = True,
        deletes: bool = True,
        timeout: Duration | None = None,
    ) -> Watch:
        """Watch `key` or, with `prefix`, all keys that begin with it. Returns an iterator of changes.

        `since`: tell what changed after this revision of the store; None: what changes after this call. Take the
        `revision` of an earlier watch to go on with it; or that of a `range`, to miss nothing that came after it.
        `previous`: each change also says what the key was before. `keys_only`: leave the values empty. `puts`,
        `deletes`: whether these are told. `key` may be other keys, too: see `zraft.txn.between`.
        """
        start = self.revision(timeout=timeout) if since is None else since
        details = Details(previous, keys_only, puts, deletes)
        return Watch(WatchPosition(key, prefix, start, details), self._serving)

    def lease(
        self, ttl: Duration, *, on_lost: Callable[[], object] | None = None, timeout: Duration | None = None
    ) -> Lease:
        """Make a lease that lasts as long as this client renews it, which it does in the background.

            with client.lease(ttl=10) as lease:
                client.set("services/web/1", "10.0.0.1:80", lease=lease)

        When the block ends, or the program dies, its keys are deleted: at once, or `ttl` seconds later. `on_lost` is
        called, in a thread of its own, if the lease is lost before: see `Lease.lost`.
        """
        asked_at = time.monotonic() + slept()
        granted = self.grant_lease(ttl, timeout=timeout)
        lost = _nothing if on_lost is None else partial(run_apart, on_lost)
        kept = KeptLease(granted.id, granted.ttl, asked_at + granted.ttl - slept(), lost, slept)
        self._serving().act(lambda core: core.leases.add(kept))
        return Lease(kept, self)

    def transact(
        self, function: Callable[[Transaction], T], *, fence: Fence | None = None, timeout: Duration | None = None
    ) -> T:
        """Call `function` and commit its writes atomically, retrying if the keys that it read have changed.

            def buy(t):
                left = int(t.get("stock/43"))
                t.set("stock/43", str(left - 1))
                return left

            client.transact(buy)

        Args:
            function: Reads up to 128 keys and writes through its argument. It may run several times, so it should
                have no other side effects. If it raises, nothing is written.
            fence: A lock, election or queue item that must still be held when the writes are committed.
            timeout: The limit for all attempts together. Defaults to the client's timeout.

        Returns:
            The result of the call whose writes were committed.

        Raises:
            Unavailable: No attempt succeeded in time; nothing was written.
            OutcomeUnknown: The commit timed out and may have been applied.
            LockLost: `fence` is no longer held; nothing was written.
        """
        deadline = self._deadline(timeout)

        async def call() -> tuple[Attempt, T]:
            attempt = Transaction(self, deadline)
            result = function(attempt)
            if inspect.iscoroutine(result):
                result.close()
                raise TypeError("transact: an async function requires an AsyncClient")
            return attempt, result

        async def run(steps: Steps[Any], seconds: float) -> Any:
            return self._run(steps, seconds)

        try:
            return finish(until_committed(call, run, self._turns, fence, deadline))
        except RuntimeError as error:
            if error.args == ("coroutine raised StopIteration",) and error.__cause__ is not None:
                raise error.__cause__ from None  # the function's own exception, which Python wrapped (PEP 479)
            raise

    def _deadline(self, timeout: Duration | None) -> float:
        return time.monotonic() + (self._timeout if timeout is None else to_seconds(timeout, "timeout", minimum=-inf))

    def _run(self, steps: Steps[T], timeout: Duration | None) -> T:
        deadline = self._deadline(timeout)
        try:
            step = next(steps)
            while True:
                try:
                    answer = self._answer(step, deadline)
                except ZraftError as error:
                    step = steps.throw(error)
                else:
                    step = steps.send(answer)
        except StopIteration as end:
            result: T = end.value
            return result

    def _answer(self, step: Step, deadline: float) -> Any:
        thread = self._serving()
        if isinstance(step, Request):
            return thread.ask(step, deadline)
        if isinstance(step, list):
            return thread.ask_all(step, deadline)
        if isinstance(step, At):
            return thread.ask(step.request, min(deadline, time.monotonic() + step.seconds), step.endpoint)
        return thread.survey(min(deadline, time.monotonic() + STATUS_SECONDS), step.all_members)

    def _serving(self) -> ClientThread:
        thread = self._thread.serving()
        if self._closed:  # after the look for a thread: one that begins now would not be ended
            raise Closed("this client is closed")
        if sys.is_finalizing():
            raise Unavailable("the interpreter is shutting down")
        return thread


class Transaction(Attempt):
    """What `Client.transact` gives to the function that it calls."""

    def __init__(self, client: Client, deadline: float) -> None:
        super().__init__()
        self._client = client
        self._deadline = deadline

    def get(self, key: Data) -> bytes | None:
        """Return the value of `key`, None if it is absent."""
        return self._client._run(self._get(key), self._deadline - time.monotonic())

    def range(self, prefix: Data | Keys) -> list[KeyValue]:
        """Return all keys that begin with `prefix`, in order; `b""`: all keys. Other ranges: `zraft.txn.between`."""
        return self._client._run(self._range(prefix), self._deadline - time.monotonic())


class Lease(HeldLease):
    """A lease that is renewed until it is revoked, or its client closed: what `Client.lease` returns. As a context
    manager it is revoked at the end."""

    def __init__(self, kept: KeptLease, client: Client) -> None:
        super().__init__(kept, time.monotonic)
        self._client = client

    def revoke(self, *, timeout: Duration | None = None) -> None:
        """End it, and delete its keys. Raises `LeaseNotFound` if it has ended already."""
        self._check_process()
        self.kept.unwanted = True
        self._client.revoke_lease(self.id, timeout=timeout)

    def __enter__(self) -> Lease:
        return self

    def __exit__(self, *_: object) -> None:
        with suppress(ZraftError):  # it ends by itself soon
            self.revoke(timeout=REVOKE_SECONDS)


class Watch:
    """Changes of the watched keys in their order, each once: what `Client.watch` returns, an endless iterator.

        for change in client.watch("config/", prefix=True):
            print(change.key, change.value)  # value None: the key was deleted

    It goes on through lost connections, elections and restarts; while there is no cluster it waits for one. To end it,
    let go of it, or `close` it from any thread. For one thread at a time. Raises `Compacted` if it is asked for changes
    that are too old, and `Closed` once the client is closed.
    """

    def __init__(self, position: WatchPosition, serving: Callable[[], ClientThread]) -> None:
        self._position = position
        self._serving = serving
        self._closed = False
        self._answer: Answer | None = self._ask()

    @property
    def revision(self) -> int:
        """All changes up to this revision have been handed out: `since` of a watch that is to go on from here."""
        return self._position.revision

    def __iter__(self) -> Watch:
        return self

    def __next__(self) -> Change:
        try:
            change = self.next(FOREVER_SECONDS)
        except Closed:
            if not self._closed:
                raise
            change = None
        if change is None:
            raise StopIteration
        return change

    def next(self, timeout: Duration) -> Change | None:
        """The next change; None: there was none within `timeout` seconds. Raises `Closed` if this watch is closed."""
        return self._next(self._position.next, timeout)

    def next_batch(self, timeout: Duration) -> ChangeBatch | None:
        """The next changes, all those of a revision together; None: no node answered within `timeout` seconds.

        If nothing happens, a batch without changes comes every 5 seconds or so: there were none up to its revision."""
        return self._next(self._position.next_batch, timeout)

    def request_progress(self) -> None:
        """Make `next_batch` return soon even without changes, also if it is waiting in another thread."""
        # In this order: if the position advances in between, `answer` has arrived and nothing is requested.
        answer = self._answer
        question = self._position.question(at_once=True)
        if answer is not None:
            answer.race(question, time.monotonic() + LOOK_SECONDS)

    def _next(self, take: Callable[[], T | None], timeout: Duration) -> T | None:
        position = self._position
        deadline = time.monotonic() + to_seconds(timeout, "timeout", minimum=-inf)
        while not self._closed:
            taken = take()
            if taken is not None:
                return taken
            answer = self._answer
            if answer is None or answer.is_lost():
                answer = self._answer = self._ask()
            left = deadline - time.monotonic()
            if answer.wait(min(left, LOOK_SECONDS)):
                self._answer = None  # should an exception end this here, the same is asked again
                try:
                    position.take(answer.take())
                except Unsupported as error:
                    position.take_refusal(error)
                self._answer = self._ask()  # it is under way while these are looked at
            elif left <= 0:
                return None
        raise Closed("this watch is closed")

    def close(self) -> None:
        """End it, in whatever thread somebody iterates over it: his loop is over. Closing again does nothing."""
        self._closed = True
        if self._answer is not None:
            self._answer.give_up()

    def _ask(self) -> Answer:
        question = self._position.question()
        try:
            return self._serving().begin(question)
        except ZraftError as error:
            answer = Answer()
            answer(None, error)
            return answer


def _nothing() -> None:
    pass
