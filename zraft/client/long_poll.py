"""A single request that waits at a node, and that another thread or task can end early."""

from __future__ import annotations

import asyncio
import threading
import time
from collections.abc import Callable
from contextlib import AbstractContextManager, suppress
from functools import partial
from typing import Any

from zraft.client.aio import AsyncClient
from zraft.client.core.requests import Request, failure
from zraft.client.io.thread import GRACE_SECONDS, PendingResponse
from zraft.client.sync import Client

Interruptible = Callable[[Callable[[], None]], AbstractContextManager[None]]
"""Wraps a wait, given the function that ends it. After calling that, it raises an exception when the wait has ended."""


async def long_poll(root: Client | AsyncClient, request: Request, deadline: float, interruptible: Interruptible) -> Any:
    """Send a request with full keys, and return its response. For a `Client` this blocks instead of suspending."""
    if isinstance(root, AsyncClient):
        return await _in_task(root, request, deadline, interruptible)
    return _in_thread(root, request, deadline, interruptible)


def _in_thread(client: Client, request: Request, deadline: float, interruptible: Interruptible) -> Any:
    thread, response = client._serving(), PendingResponse()
    withdraw = partial(thread.act, response.withdraw)
    thread.act(partial(response.submit, request, deadline, None))
    try:
        with interruptible(withdraw):
            if not response.wait(deadline + GRACE_SECONDS - time.monotonic()):
                raise failure(request, "timed out; the client's background thread is not responding", False)
        return response.take()
    finally:
        if not response.is_done:
            withdraw()


async def _in_task(client: AsyncClient, request: Request, deadline: float, interruptible: Interruptible) -> Any:
    loop, home = asyncio.get_running_loop(), threading.get_ident()
    runner, response, ended = client._running(loop), PendingResponse(), client._waiting.signal()

    def wake() -> None:
        if threading.get_ident() == home:
            return ended.set()
        with suppress(RuntimeError):  # the loop is closed
            loop.call_soon_threadsafe(ended.set)

    def on_done(value: Any, error: Any) -> None:
        response(value, error)
        ended.set()

    calls = []
    runner.act(lambda core: calls.append(core.submit(request, deadline, on_done)))
    try:
        with interruptible(wake):
            if not await ended.wait(deadline + GRACE_SECONDS - loop.time()):
                raise failure(request, "timed out", False)
        return response.take()
    finally:
        if not response.is_done:
            runner._core.cancel(calls[0])
