"""Each recipe is written once, with `async def`, and serves both clients.

With an `AsyncClient` its coroutines run in the caller's event loop. For a `Client`, `awaited` makes the same calls
awaitable. They block instead of waiting for an event loop, so a coroutine that awaits nothing else runs to its end in
the calling thread: that is what `blocking` does.
"""

from __future__ import annotations

import asyncio
import threading
import time
from collections.abc import Callable, Coroutine
from contextlib import suppress
from functools import wraps
from typing import Any, Concatenate, ParamSpec, TypeVar, cast

from zraft.client.aio import AsyncClient, AsyncLease
from zraft.client.leases import Guard
from zraft.client.sync import Client, Lease, Watch

P = ParamSpec("P")
T = TypeVar("T")
S = TypeVar("S")


def finish(coroutine: Coroutine[Any, Any, T]) -> T:
    """Run a coroutine whose every await returns at once."""
    try:
        coroutine.send(None)
    except StopIteration as end:
        return cast(T, end.value)
    finally:
        coroutine.close()
    raise RuntimeError("this coroutine needs an event loop")


def blocking(method: Callable[Concatenate[S, P], Coroutine[Any, Any, T]]) -> Callable[Concatenate[S, P], T]:
    """The method for `Client` that does what this one does for `AsyncClient`."""

    @wraps(method)
    def call(self: S, *arguments: P.args, **options: P.kwargs) -> T:
        return finish(method(self, *arguments, **options))

    return call


def awaited(client: Client | AsyncClient) -> AsyncClient:
    return client if isinstance(client, AsyncClient) else cast(AsyncClient, _Awaited(client))


def check_client(recipe: object, client: object, expected: type[Client] | type[AsyncClient]) -> None:
    """Raise `TypeError` unless `client` is of the kind that `recipe` needs."""
    name, given = type(recipe).__name__, type(client).__name__
    if expected is AsyncClient:
        if not isinstance(client, AsyncClient):
            advice = f": use {name.removeprefix('Async')} with a Client" if isinstance(client, Client) else ""
            raise TypeError(f"{name} requires a zraft.AsyncClient, not {given}{advice}")
    elif isinstance(client, AsyncClient):
        raise TypeError(f"{name} requires a zraft.Client, not {given}: use Async{name} with an AsyncClient")
    elif not hasattr(client, "txn"):  # not isinstance: lazy proxies and tracing wrappers of a Client work too
        raise TypeError(f"{name} requires a zraft.Client, not {given}")


async def sleep(client: AsyncClient, seconds: float) -> None:
    """Suspend the calling task or, if `client` wraps a `Client`, the calling thread."""
    if isinstance(client, _Awaited):
        time.sleep(seconds)
    else:
        await asyncio.sleep(seconds)


def guard(lease: AsyncLease, key: bytes, create_revision: int) -> None:
    """Treat `lease` as lost as soon as its `key` is deleted. The client watches the key in the background.

    A lease guards one key at a time. To delete that key and keep the lease, first set `lease.kept.guard = None`."""
    kept, client = lease.kept, cast("Client | AsyncClient", lease._client)
    kept.guard = Guard(key, create_revision)
    if isinstance(client, AsyncClient):
        client._running(asyncio.get_running_loop()).keep(kept)
    else:
        client._serving().act(lambda core: core.leases.add(kept))


class Signal:
    """A one-time wakeup for a single waiting task or, if `client` wraps a `Client`, thread."""

    def __init__(self, client: AsyncClient) -> None:
        self._future = None if isinstance(client, _Awaited) else asyncio.get_running_loop().create_future()
        self._lock = threading.Lock()  # not an Event, whose `set` can deadlock in a signal handler
        self._lock.acquire()

    def set(self) -> None:
        if self._future is None:
            with suppress(RuntimeError):  # already set
                self._lock.release()
        elif not self._future.done():
            self._future.set_result(None)

    async def wait(self, seconds: float) -> None:
        """Return once the signal is set, or after a finite number of `seconds`."""
        if self._future is None:
            self._lock.acquire(timeout=seconds)
        else:
            await asyncio.wait([self._future], timeout=seconds)


class _Awaited:
    """What a call returns is wrapped, too, if it has methods of its own: a watch, or a lease."""

    def __init__(self, wrapped: Any) -> None:
        self._wrapped = wrapped

    def __getattr__(self, name: str) -> Any:
        found = getattr(self._wrapped, name)
        if not callable(found):
            return found

        async def call(*arguments: Any, **options: Any) -> Any:
            result = found(*arguments, **options)
            return _Awaited(result) if isinstance(result, (Lease, Watch)) else result

        return call


def caller() -> object:
    """The thread or, in an event loop, the task that runs now."""
    try:
        task = asyncio.current_task()
    except RuntimeError:
        task = None
    return task or threading.current_thread()
