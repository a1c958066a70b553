"""The blocking client. Threads can share one, and their concurrent requests are batched."""

from __future__ import annotations

import inspect
import os
import sys
import time
import weakref
from collections.abc import Callable, Iterable, Iterator
from contextlib import suppress
from functools import partial
from os import PathLike
from typing import TYPE_CHECKING, Any, Concatenate, ParamSpec, TypeVar, overload

from zraft.client import leases as client_leases
from zraft.client.administration import AllOperations
from zraft.client.attempt import Attempt, until_committed
from zraft.client.base import BaseClient
from zraft.client.core.core import ClientCore
from zraft.client.core.leases import KeptLease
from zraft.client.core.position import Selection
from zraft.client.core.streams import Subscription
from zraft.client.durations import Duration
from zraft.client.io.thread import ChangeSignal, ClientThread, run_in_thread
from zraft.client.leases import HeldLease, LeaseId, checked_ttl, lease_id, planned
from zraft.client.methods import describe, rename_methods, renamed
from zraft.client.namespace import in_namespace, nested_prefix, revoke_within
from zraft.client.operations import At, Operations, Step, Steps
from zraft.client.pages import BlockingScan
from zraft.client.processes import grant_to_process
from zraft.client.requests import Data, Request, checked_key
from zraft.client.txn import Keys, read
from zraft.client.values import Change, ChangeBatch, KeyValue, decode_json, decode_text
from zraft.client.waiting import THREADS, finish, suspended_seconds
from zraft.client.watch import BaseWatch, select
from zraft.client.writes import Fence
from zraft.errors import Closed, InvalidRequest, Unavailable, ZraftError
from zraft.net.native_threads import native
from zraft.protocol.query_schema import WatchDetails

P = ParamSpec("P")
T = TypeVar("T")

# How often a waiting watch checks that the client's background thread is still alive.
LIVENESS_CHECK_SECONDS = 1.0


def blocking(operation: Callable[Concatenate[AllOperations, P], Steps[T]]) -> Callable[Concatenate[Client, P], T]:
    """Wrap `operation` as a blocking method of `Client`."""
    operation = renamed(operation, "Client", operation.__name__)

    def method(self: Client, /, *args: P.args, **kwargs: P.kwargs) -> T:
        timeout: Any = kwargs.get("timeout")
        return self._run(operation(self._operations, *args, **kwargs), timeout)

    describe(method, operation)
    return method


class Client(BaseClient):
    """A thread-safe, blocking client of a zraft cluster. Use it as a context manager, or call `close`.

    The client finds the leader and retries until the timeout. A write is applied at most once, however often it is
    retried.

    Besides the errors listed for each method, any request can raise `OutcomeUnknown`, `InvalidRequest`,
    `PermissionDenied`, `Unsupported`, `Closed` or `Unavailable`, which includes failed authentication and too many open
    files.

    Args:
        endpoints: The ``tcp://host:port`` endpoints of one or more nodes, as a list or a comma-separated string. They
            are tried in order. Defaults to ``ZRAFT_ENDPOINTS``, or else ``tcp://127.0.0.1:7101`` to ``:7103``.
        timeout: The default time limit for a call. Each method has a `timeout` parameter that overrides it.
        key: An alias of `credentials`.
        credentials: The path of a credentials file, or ``env:NAME`` for a variable with its content. Defaults to
            ``ZRAFT_CREDENTIALS``, then to the content in ``ZRAFT_CREDENTIALS_DATA``. Pass "" for no credentials.

    Raises:
        ConfigError: An endpoint or the credentials file is invalid.
        Unavailable: The credentials cannot be read, because the process has too many open files.
    """

    _waiting = THREADS

    def __init__(
        self,
        endpoints: str | Iterable[str] | None = None,
        timeout: Duration = 5.0,
        key: str | PathLike[str] | None = None,
        *,
        credentials: str | PathLike[str] | None = None,
    ) -> None:
        super().__init__(endpoints, timeout, key, credentials)
        self._namespaces: weakref.WeakValueDictionary[bytes, Client] = weakref.WeakValueDictionary()
        self._thread = ClientThread(self._endpoints, self._credentials)
        # The thread holds no reference to the client, so garbage collection of an unclosed client can stop it.
        self._finalizer = weakref.finalize(self, self._thread.request_stop)
        self._finalizer.atexit = False  # atexit handlers may still use the client

    def __enter__(self) -> Client:
        return self

    def __exit__(self, *_: object) -> None:
        self.close()

    def close(self) -> None:
        """Close the session and the connections. Pending calls in other threads fail. The call is idempotent."""
        self._closed = True
        self._finalizer.detach()
        self._thread.request_stop()
        self._thread.join()

    def namespace(self, prefix: Data) -> Client:
        """Return a client whose keys are relative to `prefix`, and which cannot reach any others.

            app = client.namespace("app/")
            app.set("color", "blue")  # writes the key "app/color"

        The prefix is added to all keys, ranges and names of recipes, and removed from all results. The namespace shares
        this client's connections, session and timeout, and ends with it: its own `close` does nothing. Methods that
        concern the whole cluster raise `InvalidRequest`, except `status` and `members`.

        Args:
            prefix: The prefix, to which no separator is added. In a namespace, it is appended to the existing one.

        Returns:
            The namespace. Creating it is cheap, and sends no request.

        Raises:
            InvalidRequest: The prefix is longer than a key may be.
        """
        # Callers that each ask for a namespace get the same object, so that they take turns and share queue searches.
        full = checked_key(prefix)
        return self._namespaces.setdefault(full, _Namespace(self, full))

    set = blocking(Operations.set)
    get = blocking(Operations.get)
    if TYPE_CHECKING:  # `blocking` cannot pass overloads on

        @overload  # type: ignore[no-overload-impl]
        def get_text(
            self, key: Data, default: str, *, revision: int = 0, stale: bool = False, timeout: Duration | None = None
        ) -> str: ...
        @overload
        def get_text(
            self,
            key: Data,
            default: str | None = None,
            *,
            revision: int = 0,
            stale: bool = False,
            timeout: Duration | None = None,
        ) -> str | None: ...
    else:
        get_text = blocking(Operations.get_text)
    get_json = blocking(Operations.get_json)
    set_json = blocking(Operations.set_json)
    get_entry = blocking(Operations.get_entry)
    get_many = blocking(Operations.get_many)
    set_many = blocking(Operations.set_many)
    range = blocking(Operations.range)
    revision = blocking(Operations.revision)
    ping = blocking(Operations.ping)
    delete = blocking(Operations.delete)
    delete_prefix = blocking(Operations.delete_prefix)
    cas = blocking(Operations.cas)
    increment = blocking(Operations.increment)
    compact_history = blocking(Operations.compact_history)
    txn = blocking(Operations.txn)
    grant_lease = blocking(Operations.grant_lease)
    renew_lease = blocking(Operations.renew_lease)
    revoke_lease = blocking(Operations.revoke_lease)
    show_lease = blocking(Operations.show_lease)
    leases = blocking(Operations.leases)
    revoke_leases = blocking(Operations.revoke_leases)
    usage = blocking(AllOperations.usage)
    quotas = blocking(AllOperations.quotas)
    set_quota = blocking(AllOperations.set_quota)
    remove_quota = blocking(AllOperations.remove_quota)
    status = blocking(AllOperations.status)
    members = blocking(AllOperations.members)
    add_member = blocking(AllOperations.add_member)
    move_member = blocking(AllOperations.move_member)
    remove_member = blocking(AllOperations.remove_member)
    promote_member = blocking(AllOperations.promote_member)
    replace_member = blocking(AllOperations.replace_member)
    set_members = blocking(AllOperations.set_members)
    finalize_upgrade = blocking(AllOperations.finalize_upgrade)
    advance_revision = blocking(AllOperations.advance_revision)
    transfer_leadership = blocking(AllOperations.transfer_leadership)
    inject_fault = blocking(AllOperations.inject_fault)
    snapshot = blocking(AllOperations.snapshot)
    read_snapshot = blocking(AllOperations.read_snapshot)
    record_backup = blocking(AllOperations.record_backup)

    # Aliases: the names in 0.1.0 and 0.2.0.
    compact = snapshot
    forget = compact_history

    def scan(
        self,
        prefix: Data | Keys,
        *,
        keys_only: bool = False,
        revision: int = 0,
        stale: bool = False,
        timeout: Duration | None = None,
    ) -> Iterator[KeyValue]:
        """Iterate over a range in key order, holding one page of up to 4,096 keys or 1 MiB in memory.

            for entry in client.scan("users/"):
                print(entry.key, entry.json())

        All entries are from one revision, whatever is written meanwhile. After `Unavailable`, the same iterator can be
        used again, and continues where it stopped. Threads that share it receive each entry once between them.

        Args:
            prefix: A key prefix, or a range from `zraft.txn.between`. An empty prefix matches all keys.
            keys_only: Leave the values empty.
            revision: The revision at which to read, or 0 for that at which the first page is read.
            stale: Accept responses from any node. They may miss recent writes, but need no leader.
            timeout: The time limit for each page. Defaults to the client's timeout.

        Raises:
            RevisionCompacted: The revision was compacted before the last page was read. If newer data is acceptable,
                scan the keys after the last one received. Starting again fails too if the writes go on.
            FutureRevision: The store has not reached `revision`, or a `stale` scan has moved to a node that lags.
        """
        keys = read(prefix, keys_only=keys_only)
        return BlockingScan(keys, revision, stale, self._turns, self._run_blocking, self._seconds(timeout))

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
        """Watch a key, a prefix or a range for changes.

        Args:
            key: The key or prefix to watch, or a range from `zraft.txn.between`.
            prefix: Watch all keys that begin with `key`.
            since: Report the changes after this revision. Defaults to the current revision. Pass the `revision` of an
                earlier watch or of a `range` result to continue from it without a gap.
            previous: Include the previous entry in each change. The watch raises `Compacted` if it needs one that a
                snapshot has dropped.
            keys_only: Leave the values empty.
            puts: Report writes.
            deletes: Report deletions.
            timeout: The time limit for reading the current revision. The watch itself never times out.
        """
        start = self.revision(timeout=timeout) if since is None else since
        details = WatchDetails(previous, keys_only, puts, deletes)
        return Watch(select(key, prefix, details), start, self._serving, self._namespace_prefix)

    def lease(
        self, ttl: Duration, *, on_lost: Callable[[], object] | None = None, timeout: Duration | None = None
    ) -> Lease:
        """Create a lease that this client renews in the background.

            with client.lease(ttl=10) as lease:
                client.set("services/web/1", "10.0.0.1:80", lease=lease)

        The attached keys are deleted when the block exits or, if the program dies, when the TTL expires.

        Args:
            ttl: How long the lease lasts after each renewal, at least 1 s.
            on_lost: Called in a separate thread if the lease is lost. See `Lease.lost`.
            timeout: The time limit for this call. Defaults to the client's timeout.
        """
        lease = self._plan_lease(checked_ttl(ttl, "grant lease"), on_lost)
        lease._kept.id = self._run(grant_to_process(ttl, self._level), timeout).id
        lease._kept.log_loss_as(f"lease {lease.id}")
        lease._keep()
        return lease

    def _plan_lease(self, ttl: float, on_lost: Callable[[], object] | None, wanted_id: int = 0) -> Lease:
        """Return a lease that is about to be granted. Its TTL counts from now, and `_keep` starts its renewals."""
        lost = (lambda: None) if on_lost is None else partial(run_in_thread, on_lost)
        return Lease(planned(wanted_id, ttl, time.monotonic(), lost, suspended_seconds), self)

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
            fence: A lock, election or job that must still be held when the write is applied.
            timeout: The limit for all attempts together. Defaults to the client's timeout.

        Returns:
            The result of the call whose writes were committed.

        Raises:
            Unavailable: No attempt succeeded in time; nothing was written.
            OutcomeUnknown: The commit timed out and may have been applied.
            LockLost: `fence` is no longer held; nothing was written.
        """
        deadline = time.monotonic() + self._seconds(timeout)

        async def call() -> tuple[Attempt, T]:
            attempt = Transaction(self, deadline)
            with attempt._running():
                result = function(attempt)
            if inspect.iscoroutine(result):
                result.close()
                raise TypeError("transact: an async function requires an AsyncClient")
            return attempt, result

        try:
            return finish(until_committed(call, self._run_blocking, self._turns, self._level, fence, deadline))
        except RuntimeError as error:
            if error.args == ("coroutine raised StopIteration",) and error.__cause__ is not None:
                try:
                    raise error.__cause__ from None  # the function's own exception, which Python wrapped (PEP 479)
                finally:
                    error.__cause__ = error.__context__ = None  # each would otherwise keep the other alive
            raise

    def _run(self, steps: Steps[T], timeout: Duration | None) -> T:
        deadline = time.monotonic() + self._seconds(timeout)
        try:
            step = next(steps)
            while True:
                try:
                    response = self._execute(step, deadline)
                except ZraftError as error:
                    step = steps.throw(error)
                else:
                    step = steps.send(response)
        except StopIteration as end:
            result: T = end.value
            return result

    async def _run_blocking(self, steps: Steps[T], seconds: float) -> T:
        """`_run` for the coroutines that both clients share. It blocks instead of suspending."""
        return self._run(steps, seconds)

    def _execute(self, step: Step, deadline: float) -> Any:
        thread = self._serving()
        if isinstance(step, Request):
            return thread.ask(step, deadline)
        if isinstance(step, list):
            return thread.ask_all(step, deadline)
        if isinstance(step, At):
            return thread.ask(step.request, min(deadline, time.monotonic() + step.seconds), step.endpoint)
        return thread.survey(deadline, step.all_members)

    def _serving(self) -> ClientThread:
        thread = self._thread.serving()
        if self._closed:  # checked after `serving`, which may create a successor thread that `close` has missed
            raise Closed("this client is closed")
        if sys.is_finalizing():
            raise Unavailable("the interpreter is shutting down")
        return thread


class _Namespace(Client):
    """A view of `client`. It replaces the two methods through which all requests and watches reach the connections."""

    def __init__(self, client: Client, prefix: bytes) -> None:
        self._root_client = client
        self._init_namespace(client, prefix)

    def __reduce__(self) -> tuple[Any, Any]:
        return Client.namespace, (self._root_client, self._namespace_prefix)

    def close(self) -> None:
        """Do nothing, because the client and its other namespaces still need the connections."""

    def namespace(self, prefix: Data) -> Client:
        return self._root_client.namespace(nested_prefix(self._namespace_prefix, prefix))

    def revoke_lease(self, lease: LeaseId, *, timeout: Duration | None = None) -> int:
        return self._root_client._run(revoke_within(self._namespace_prefix, lease_id(lease)), timeout)

    def _run(self, steps: Steps[T], timeout: Duration | None) -> T:
        return self._root_client._run(in_namespace(self._namespace_prefix, steps), timeout)

    def _serving(self) -> ClientThread:
        return self._root_client._serving()


class Transaction(Attempt):
    """The reads and writes of one attempt of `Client.transact`.

    Reads see the store at the revision of the first read, plus the transaction's own writes. Writes are buffered, and
    committed atomically when the function returns. The function's threads or tasks can share the transaction.
    """

    def __init__(self, client: Client, deadline: float) -> None:
        super().__init__()
        self._client = client
        self._deadline = deadline

    def get(self, key: Data) -> bytes | None:
        """Read a key. The transaction is retried if the key changes before the commit.

        Args:
            key: The key to read.

        Returns:
            The value, or None if the key does not exist.
        """
        return self._client._run(self._get(key), self._deadline - time.monotonic())

    @overload
    def get_text(self, key: Data, default: str) -> str: ...
    @overload
    def get_text(self, key: Data, default: str | None = None) -> str | None: ...
    def get_text(self, key: Data, default: str | None = None) -> str | None:
        """Like `get`, but decode the value as `Client.get_text` does.

        Args:
            key: The key to read.
            default: The result if the key does not exist.
        """
        return decode_text(key, self.get(key), default)

    def get_json(self, key: Data, default: Any = None) -> Any:
        """Like `get`, but decode the value as `Client.get_json` does.

        Args:
            key: The key to read.
            default: The result if the key does not exist.
        """
        return decode_json(key, self.get(key), default)

    def range(self, prefix: Data | Keys) -> list[KeyValue]:
        """Read a range of keys. The transaction is retried if the range changes before the commit.

        Args:
            prefix: A key prefix, or a range from `zraft.txn.between`. An empty prefix matches all keys.

        Returns:
            The entries, sorted by key.
        """
        return self._client._run(self._range(prefix), self._deadline - time.monotonic())


rename_methods(Transaction)


class Lease(HeldLease):
    """A lease from `Client.lease`, which is renewed until it is revoked or its client is closed.

    As a context manager, it revokes the lease on exit.
    """

    def __init__(self, kept: KeptLease, client: Client) -> None:
        super().__init__(kept, time.monotonic)
        self._client = client

    def revoke(self, *, timeout: Duration | None = None) -> None:
        """Revoke the lease and delete its keys.

        Args:
            timeout: The time limit for this call. Defaults to the client's timeout.

        Raises:
            LeaseNotFound: The lease has already expired or been revoked.
            InvalidRequest: The lease belongs to the parent of this forked process.
        """
        # This skips the check of a namespace, because the lease ends anyway once its renewals stop.
        getattr(self._client, "_root_client", self._client).revoke_lease(self._give_up(), timeout=timeout)

    def _keep(self) -> None:
        kept = self._kept  # not `self`, which would keep a dropped lease object alive
        self._client._serving().act(lambda core: core.leases.add(kept))

    def __enter__(self) -> Lease:
        return self

    def __exit__(self, *_: object) -> None:
        with suppress(ZraftError):  # the lease expires soon anyway
            self.revoke(timeout=client_leases.REVOKE_SECONDS)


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

    def _next(self, take: Callable[[], T | None], timeout: Duration | None) -> T | None:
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

    def _wait_for(self, take: Callable[[], T | None], deadline: float) -> T | None:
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
