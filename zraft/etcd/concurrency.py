"""Helpers that keep requests from blocking each other in the gateway's single event loop."""

from __future__ import annotations

import asyncio
from collections.abc import AsyncIterator, Callable, Coroutine
from typing import Any, ParamSpec, TypeVar

MAX_CONCURRENT_REQUESTS = 1024
"""The number of requests that one stream may have in progress."""

P = ParamSpec("P")
Request = TypeVar("Request")
Response = TypeVar("Response")


async def compute(is_long: bool, function: Callable[P, Response], *args: P.args, **kwargs: P.kwargs) -> Response:
    """Call `function`, in a thread if `is_long`, so that it does not delay lease renewals."""
    return await asyncio.to_thread(function, *args, **kwargs) if is_long else function(*args, **kwargs)


async def handle_concurrently(
    requests: AsyncIterator[Request], answer: Callable[[Request], Coroutine[Any, Any, Response]]
) -> AsyncIterator[Response]:
    """Handle requests concurrently, and yield the responses in request order."""
    pending: asyncio.Queue[asyncio.Task[Any]] = asyncio.Queue()
    slots = asyncio.Semaphore(MAX_CONCURRENT_REQUESTS)

    async def begin() -> None:
        async for request in requests:
            await slots.acquire()
            pending.put_nowait(asyncio.create_task(answer(request)))

    reading = asyncio.create_task(begin())
    reading.add_done_callback(pending.put_nowait)  # marks the end of the queue
    try:
        while (task := await pending.get()) is not reading:
            yield await task
            slots.release()
        await reading  # raises the error with which the requests ended, if any
    finally:
        reading.cancel()
        while not pending.empty():
            pending.get_nowait().cancel()
