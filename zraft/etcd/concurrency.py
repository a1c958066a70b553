"""Helpers that keep requests from blocking each other in the gateway's single event loop."""

from __future__ import annotations

import asyncio
from collections import deque
from collections.abc import AsyncIterator, Callable, Coroutine
from typing import Any, ParamSpec, TypeVar

MAX_CONCURRENT_REQUESTS = 1024
"""The number of requests that one stream may have in progress."""

MANY_KEYS = 1000
"""A response with more keys takes milliseconds to build, so it is built in a thread."""

P = ParamSpec("P")
Request = TypeVar("Request")
Response = TypeVar("Response")


async def compute(is_long: bool, function: Callable[P, Response], *args: P.args, **kwargs: P.kwargs) -> Response:
    """Call `function`, in a thread if `is_long`, so that it does not delay lease renewals."""
    return await asyncio.to_thread(function, *args, **kwargs) if is_long else function(*args, **kwargs)


async def handle_concurrently(
    requests: AsyncIterator[Request],
    handler: Callable[[Request], Coroutine[Any, Any, Response]],
    monitor: Callable[[], Coroutine[Any, Any, None]] | None = None,
) -> AsyncIterator[Response]:
    """Handle requests concurrently, and yield the responses in request order. An error of `monitor` ends the stream."""
    pending: deque[asyncio.Task[Response]] = deque()
    slots = asyncio.Semaphore(MAX_CONCURRENT_REQUESTS)
    wakeup = asyncio.Event()

    def start(work: Coroutine[Any, Any, Any]) -> asyncio.Task[Any]:
        task = asyncio.create_task(work)
        task.add_done_callback(on_done)
        return task

    def on_done(task: asyncio.Task[Any]) -> None:
        if not task.cancelled():
            task.exception()  # only the first error is raised, and asyncio would log the others
        wakeup.set()

    async def read() -> None:
        async for request in requests:
            await slots.acquire()
            pending.append(start(handler(request)))

    reading = start(read())
    monitoring = start(monitor()) if monitor else None
    try:
        while pending or not reading.done():
            if pending and pending[0].done():
                yield pending.popleft().result()
                slots.release()
            elif monitoring is not None and monitoring.done():
                await monitoring
                monitoring = None
            else:
                wakeup.clear()
                await wakeup.wait()
        await reading  # raises the error with which the requests ended, if any
    finally:
        for task in (reading, monitoring, *pending):
            if task is not None:
                task.cancel()
