"""The client for asyncio: it lives in the caller's event loop, without a thread of its own."""

from __future__ import annotations

import asyncio
import inspect
import os
import random
import weakref
from collections.abc import Awaitable, Callable, Coroutine, Iterable
from contextlib import suppress
from functools import partial
from math import inf
from typing import Any, Concatenate, ParamSpec, TypeVar

from zraft.client.attempt import Attempt, until_committed
from zraft.client.clock import slept
from zraft.client.contention import Turns
from zraft.client.credentials import find_key
from zraft.client.durations import Duration, to_seconds
from zraft.client.endpoints import resolve_endpoints
from zraft.client.event_loop import Answer, EventLoopRunner
from zraft.client.leases import REVOKE_SECONDS, HeldLease, KeptLease
from zraft.client.operations import OPERATIONS, At, Fence, Operations, Step, Steps, describe
from zraft.client.protocol.core import ClientCore
from zraft.client.requests import Change, Data, Request
from zraft.client.sockets import Sockets
from zraft.client.survey import STATUS_SECONDS
from zraft.client.txn import Keys
from zraft.client.values import ChangeBatch, KeyValue
from zraft.client.waiting import TASKS
from zraft.client.watch import WatchPosition
from zraft.errors import Closed, InvalidRequest, Unsupported, ZraftError
from zraft.statemachine.query_schema import Details

# How long the nodes may take to say how far a watch is, where that is asked for.
PROGRESS_SECONDS = 5.0

P = ParamSpec("P")
T = TypeVar("T")


def awaited(
    operation: Callable[Concatenate[Operations, P], Steps[T]],
) -> Callable[Concatenate[AsyncClient, P], Coroutine[Any, Any, T]]:
    """The method of `AsyncClient` that does `operation`."""

    async def method(self: AsyncClient, /, *args: P.args, **kwargs: P.kwargs) -> T:
        timeout: Any = kwargs.get("timeout")
        return await self._run(operation(OPERATIONS, *args, **kwargs), timeout)

    describe(method, operation, "AsyncClient")
    return method


class AsyncClient:
    """A client of a zraft cluster for one event loop. Task-safe; an async context manager.

    The parameters and the methods are those of `zraft.Client`, awaited, and so are the errors. What many tasks ask in
    the same turn of the loop travels in one frame. A call that is cancelled harms no other; it may still be applied.
    The event loop must be able to watch file descriptors (`add_reader`): on Windows that is the selector event loop.
    In a second event loop all calls raise `InvalidRequest`, but for one in a forked process: there the client has a
    connection and a session of its own.
    """

    def __init__(
        self,
        endpoints: str | Iterable[str] | None = None,
        timeout: Duration = 5.0,
        key: str | os.PathLike[str] | None = None,
        *,
        credentials: str | os.PathLike[str] | None = None,
    ) -> None:
        self._endpoints = resolve_endpoints(endpoints)
        self._credentials = find_key(credentials, key)
        self._timeout = to_seconds(timeout, "timeout", minimum=-inf)
        self._turns = Turns(TASKS)
        self._runner: EventLoopRunner | None = None
        self._finalizer: weakref.finalize[..., AsyncClient] | None = None
        self._closed = False

    def __reduce__(self) -> tuple[type[AsyncClient], tuple[tuple[str, ...], float, str]]:
        """As `Client`."""
        return type(self), (self._endpoints, self._timeout, self._credentials.path if self._credentials else "")

    async def __aenter__(self) -> AsyncClient:
        return self

    async def __aexit__(self, *_: object) -> None:
        await self.close()

    async def close(self) -> None:
        """End the session and the sockets. Calls of other tasks fail. Closing again does nothing."""
        self._closed = True
        if self._finalizer is not None:
            self._finalizer.detach()
        runner, self._runner = self._runner, None
        if runner is None:
            return
        if runner.loop is asyncio.get_running_loop() and runner.works():
            await runner.close()
        else:
            runner.abandon()

    set = awaited(Operations.set)
    get = awaited(Operations.get)
    get_entry = awaited(Operations.get_entry)
    get_many = awaited(Operations.get_many)
    set_many = awaited(Operations.set_many)
    range = awaited(Operations.range)
    revision = awaited(Operations.revision)
    delete = awaited(Operations.delete)
    delete_prefix = awaited(Operations.delete_prefix)
    cas = awaited(Operations.cas)
    compact_history = awaited(Operations.compact_history)
    txn = awaited(Operations.txn)
    grant_lease = awaited(Operations.grant_lease)
    renew_lease = awaited(Operations.renew_lease)
    revoke_lease = awaited(Operations.revoke_lease)
    show_lease = awaited(Operations.show_lease)
    leases = awaited(Operations.leases)
    status = awaited(Operations.status)
    members = awaited(Operations.members)
    add_member = awaited(Operations.add_member)
    remove_member = awaited(Operations.remove_member)
    promote_member = awaited(Operations.promote_member)
    set_members = awaited(Operations.set_members)
    finalize_upgrade = awaited(Operations.finalize_upgrade)
    transfer_leadership = awaited(Operations.transfer_leadership)
    inject_fault = awaited(Operations.inject_fault)
    snapshot = awaited(Operations.snapshot)
    read_snapshot = awaited(Operations.read_snapshot)

    # Aliases: the names in 0.1.0 and 0.2.0.
    compact = snapshot
    forget = compact_history

    async def watch(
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
    ) -> AsyncWatch:
        """As `Client.watch`: ``async for change in await client.watch("config/", prefix=True)``."""
        start = await self.revision(timeout=timeout) if since is None else since
        details = Details(previous, keys_only, puts, deletes)
        return AsyncWatch(WatchPosition(key, prefix, start, details), self._running)

    async def lease(
        self, ttl: Duration, *, on_lost: Callable[[], object] | None = None, timeout: Duration | None = None
    ) -> AsyncLease:
        """As `Client.lease`: ``async with await client.lease(ttl=10) as lease``. `on_lost` is called by the event loop;
        the method `cancel` of a task is one."""
        loop = asyncio.get_running_loop()
        asked_at = loop.time() + slept()
        granted = await self.grant_lease(ttl, timeout=timeout)
        lost = (lambda: None) if on_lost is None else partial(loop.call_soon, on_lost)
        kept = KeptLease(granted.id, granted.ttl, asked_at + granted.ttl - slept(), lost, slept)
        self._running(loop).keep(kept)
        return AsyncLease(kept, self)

    async def transact(
        self,
        function: Callable[[AsyncTransaction], Awaitable[T]],
        *,
        fence: Fence | None = None,
        timeout: Duration | None = None,
    ) -> T:
        """As `Client.transact`, with an async function, which awaits `t.get` and `t.range`."""
        deadline = TASKS.now() + self._seconds(timeout)

        async def call() -> tuple[Attempt, T]:
            attempt = AsyncTransaction(self, deadline)
            result = function(attempt)
            if not inspect.isawaitable(result):
                raise TypeError("transact: an AsyncClient requires an async function")
            return attempt, await result

        return await until_committed(call, self._run, self._turns, fence, deadline)

    def _seconds(self, timeout: Duration | None) -> float:
        return self._timeout if timeout is None else to_seconds(timeout, "timeout", minimum=-inf)

    async def _run(self, steps: Steps[T], timeout: Duration | None) -> T:
        loop = asyncio.get_running_loop()
        deadline = loop.time() + self._seconds(timeout)
        try:
            step = next(steps)
            while True:
                try:
                    answer = await self._answer(step, deadline, loop)
                except ZraftError as error:
                    step = steps.throw(error)
                else:
                    step = steps.send(answer)
        except StopIteration as end:
            result: T = end.value
            return result

    def _answer(self, step: Step, deadline: float, loop: asyncio.AbstractEventLoop) -> Coroutine[Any, Any, Any]:
        runner = self._running(loop)
        if isinstance(step, Request):
            return runner.ask(step, deadline)
        if isinstance(step, list):
            return runner.ask_all(step, deadline)
        if isinstance(step, At):
            return runner.ask(step.request, min(deadline, runner.loop.time() + step.seconds), step.endpoint)
        return runner.survey(min(deadline, runner.loop.time() + STATUS_SECONDS), step.all_members)

    def _running(self, loop: asyncio.AbstractEventLoop) -> EventLoopRunner:
        """What serves calls in this event loop, which is the running one: to look for that takes a system call."""
        if self._closed:
            raise Closed("this client is closed")
        runner = self._runner
        if runner is not None and runner.works():
            if runner.loop is loop:
                return runner
            which = "a closed" if runner.loop.is_closed() else "another"
            raise InvalidRequest(f"this AsyncClient belongs to {which} event loop: make one in each loop")
        if self._finalizer is not None:
            self._finalizer.detach()
        self._runner = EventLoopRunner(ClientCore(self._endpoints, random.Random()), loop, Sockets(self._credentials))
        # Of a client that is dropped without being closed; ZeroMQ's context would wait for its sockets for ever.
        self._finalizer = weakref.finalize(self, self._runner.abandon)
        return self._runner


class AsyncTransaction(Attempt):
    """As `zraft.client.sync.Transaction`."""

    def __init__(self, client: AsyncClient, deadline: float) -> None:
        super().__init__()
        self._client = client
        self._deadline = deadline

    async def get(self, key: Data) -> bytes | None:
        """Return the value of `key`, None if it is absent."""
        return await self._client._run(self._get(key), self._deadline - asyncio.get_running_loop().time())

    async def range(self, prefix: Data | Keys) -> list[KeyValue]:
        """Return all keys that begin with `prefix`, in order; `b""`: all keys. Other ranges: `zraft.txn.between`."""
        return await self._client._run(self._range(prefix), self._deadline - asyncio.get_running_loop().time())


class AsyncLease(HeldLease):
    """As `zraft.client.sync.Lease`."""

    def __init__(self, kept: KeptLease, client: AsyncClient) -> None:
        super().__init__(kept, asyncio.get_running_loop().time)
        self._client = client

    async def revoke(self, *, timeout: Duration | None = None) -> None:
        """End it, and delete its keys. Raises `LeaseNotFound` if it has ended already."""
        self._check_process()
        self.kept.unwanted = True
        await self._client.revoke_lease(self.id, timeout=timeout)

    async def __aenter__(self) -> AsyncLease:
        return self

    async def __aexit__(self, *_: object) -> None:
        with suppress(ZraftError):  # it ends by itself soon
            await self.revoke(timeout=REVOKE_SECONDS)


class AsyncWatch:
    """As `zraft.client.sync.Watch`, for one task at a time. One that is cancelled while it waits misses nothing."""

    def __init__(
        self, position: WatchPosition, running: Callable[[asyncio.AbstractEventLoop], EventLoopRunner]
    ) -> None:
        self._position = position
        self._running = running
        self._closed = False
        self._answer: asyncio.Future[Answer] | None = self._ask()

    @property
    def revision(self) -> int:
        """All changes up to this revision have been handed out: `since` of a watch that is to go on from here."""
        return self._position.revision

    def __aiter__(self) -> AsyncWatch:
        return self

    async def __anext__(self) -> Change:
        try:
            change = await self.next(None)
        except Closed:
            if not self._closed:
                raise
            raise StopAsyncIteration from None
        assert change is not None  # without a timeout it is waited for
        return change

    async def next(self, timeout: Duration | None) -> Change | None:
        """The next change; None: there was none within `timeout` seconds (None: wait for ever). Raises `Closed` if this
        watch is closed."""
        return await self._next(self._position.next, timeout)

    async def next_batch(self, timeout: Duration | None) -> ChangeBatch | None:
        """The next changes, all those of a revision together; None: no node answered within `timeout` seconds (None:
        wait for ever).

        If nothing happens, a batch without changes comes every 5 seconds or so: there were none up to its revision."""
        return await self._next(self._position.next_batch, timeout)

    def request_progress(self) -> None:
        """Have `next_batch` return soon, even without changes: also one that waits in another task."""
        answer = self._answer
        if answer is None or answer.done():
            return

        def on_done(instead: asyncio.Future[Answer]) -> None:
            if not answer.done() and not instead.cancelled() and instead.result()[1] is None:
                answer.set_result(instead.result())

        loop = asyncio.get_running_loop()
        question = self._position.question(at_once=True)
        self._running(loop).begin(question, loop.time() + PROGRESS_SECONDS).add_done_callback(on_done)

    async def _next(self, take: Callable[[], T | None], timeout: Duration | None) -> T | None:
        loop, position = asyncio.get_running_loop(), self._position
        deadline = None if timeout is None else loop.time() + to_seconds(timeout, "timeout", minimum=-inf)
        while not self._closed:
            taken = take()
            if taken is not None:
                return taken
            answer = self._answer
            if answer is None or answer.get_loop() is not loop:  # it ended in an error, or before a fork
                answer = self._answer = self._ask()
            # This cancels nothing: what comes later is for the next call.
            await asyncio.wait([answer], timeout=None if deadline is None else max(0.0, deadline - loop.time()))
            if not answer.done():
                return None
            self._answer = None
            batch, error = answer.result()
            if isinstance(error, Unsupported):
                position.take_refusal(error)
            elif error is not None:
                try:
                    raise error
                finally:
                    del answer, error  # breaks a reference cycle, which would keep the caller's variables alive
            else:
                position.take(batch)
            self._answer = self._ask()  # it is under way while these are looked at
        raise Closed("this watch is closed")

    async def close(self) -> None:
        """End it: a task that iterates over it comes to the end of its loop. Closing again does nothing."""
        self._closed = True
        answer = self._answer
        if answer is not None and not answer.done() and answer.get_loop() is asyncio.get_running_loop():
            answer.set_result((None, Closed("this watch is closed")))

    def _ask(self) -> asyncio.Future[Answer]:
        question, loop = self._position.question(), asyncio.get_running_loop()
        try:
            return self._running(loop).begin(question)
        except ZraftError as error:
            answer: asyncio.Future[Answer] = loop.create_future()
            answer.set_result((None, error))
            return answer
