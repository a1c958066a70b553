"""Each recipe is written once, with `async def`, and serves both clients.

With an `AsyncClient` its coroutines run in the caller's event loop. For a `Client`, `awaited` makes the same calls
awaitable. They block instead of waiting for an event loop, so a coroutine that awaits nothing else runs to its end in
the calling thread: that is what `sync_method` does.
"""

from __future__ import annotations

import asyncio
import threading
from collections.abc import Callable, Coroutine
from contextlib import suppress
from functools import wraps
from typing import Any, Concatenate, ParamSpec, TypeVar, cast

from zraft.client.aio import AsyncClient, AsyncLease
from zraft.client.leases import Guard
from zraft.client.requests import Request
from zraft.client.sync import Client, Lease, Watch
from zraft.client.waiting import TASKS, THREADS, Waiting
from zraft.client.waiting import finish as finish
from zraft.errors import ZraftError

P = ParamSpec("P")
T = TypeVar("T")
S = TypeVar("S")


def sync_method(method: Callable[Concatenate[S, P], Coroutine[Any, Any, T]]) -> Callable[Concatenate[S, P], T]:
    """Turn a recipe's coroutine method into the blocking method for `Client`."""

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


def waiting_for(client: AsyncClient) -> Waiting:
    """Return the wait primitives for a client from `awaited`: those of threads or those of tasks."""
    return THREADS if isinstance(client, _Awaited) else TASKS


def guard(lease: AsyncLease, key: bytes, create_revision: int) -> None:
    """Treat `lease` as lost as soon as its `key` is deleted. The client watches the key in the background.

    A lease guards one key at a time. To delete that key and keep the lease, first set `lease.kept.guard = None`."""
    lease.kept.guard = Guard(key, create_revision)
    _update(lease)


def clean_up(lease: AsyncLease, request: Request) -> None:
    """Retry `request` in the background until the abandoned `lease` expires or the client is closed."""
    lease.kept.cleanup = request
    with suppress(ZraftError, RuntimeError):  # the client or its event loop is closed
        _update(lease)


def _update(lease: AsyncLease) -> None:
    kept, client = lease.kept, cast("Client | AsyncClient", lease._client)
    if isinstance(client, AsyncClient):
        client._running(asyncio.get_running_loop()).keep(kept)
    else:
        client._serving().act(lambda core: core.leases.add(kept))


class _Awaited:
    """Makes the methods of a `Client` awaitable, and those of the watches and leases that it returns."""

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
    """Return the current task or, outside an event loop, the current thread."""
    try:
        task = asyncio.current_task()
    except RuntimeError:
        task = None
    return task or threading.current_thread()
