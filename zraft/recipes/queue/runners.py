"""What `work` does differently with threads and with tasks."""

from __future__ import annotations

import asyncio
import contextvars
import inspect
import threading
from collections.abc import Callable, Coroutine
from contextlib import suppress
from types import AsyncGeneratorType, CoroutineType, GeneratorType
from typing import Any

from zraft.client.waiting import finish
from zraft.recipes.queue.delivery import Delivery
from zraft.recipes.queue.item import AsyncItem, Item

Handler = Callable[[Any], object]
Body = Callable[[], Coroutine[Any, Any, None]]


class Threads:
    """Runs the workers of a `Queue`. They are daemon threads, so a handler that hangs does not prevent an exit."""

    can_cancel = False
    requirement = "Queue.work requires a plain function that does the job: use AsyncQueue for `async def`"

    def start(self, body: Body) -> None:
        context = contextvars.copy_context()
        threading.Thread(target=lambda: context.run(finish, body()), name="zraft-worker", daemon=True).start()

    def notify(self, callback: Callable[[], None]) -> None:
        callback()

    async def call(self, handler: Handler, delivery: Delivery) -> bool:
        """Call the handler, and return whether it was of the right kind."""
        return _has_run(handler(Item(delivery)))

    def cancel_handlers(self) -> None:
        """A thread cannot be canceled."""

    cancel_all = cancel_handlers


class Tasks:
    """Runs the workers of an `AsyncQueue`, in the current event loop."""

    can_cancel = True
    requirement = "AsyncQueue.work requires an `async def` function that awaits the job: use Queue for blocking code"

    def __init__(self) -> None:
        self._loop = asyncio.get_running_loop()
        self._tasks: list[asyncio.Task[None]] = []
        self._in_handler: set[object] = set()

    def start(self, body: Body) -> None:
        self._tasks.append(self._loop.create_task(body()))

    def notify(self, callback: Callable[[], None]) -> None:
        """Run `callback` in the loop. This is safe in any thread and in signal handlers."""
        with suppress(RuntimeError):  # the loop is closed
            self._loop.call_soon_threadsafe(callback)

    async def call(self, handler: Handler, delivery: Delivery) -> bool:
        task = asyncio.current_task(self._loop)
        self._in_handler.add(task)
        try:
            result = handler(AsyncItem(delivery))
            return inspect.isawaitable(result) and _has_run(await result)
        finally:
            self._in_handler.remove(task)

    def cancel_handlers(self) -> None:
        for task in self._tasks:
            if task in self._in_handler:
                task.cancel()

    def cancel_all(self) -> None:
        for task in self._tasks:
            task.cancel()


def _has_run(result: object) -> bool:
    """Return False for a result whose code has yet to run. Lambdas and decorators hide that until the call."""
    if isinstance(result, CoroutineType):
        result.close()
        return False
    return not isinstance(result, (GeneratorType, AsyncGeneratorType))


def check_handler(handler: Handler, runner: Threads | Tasks) -> None:
    """Raise `TypeError` for a handler that would fail every job."""
    if isinstance(runner, Threads) and inspect.iscoroutinefunction(handler):
        raise TypeError(runner.requirement)
    try:
        with suppress(ValueError):  # some built-in functions have no signature
            inspect.signature(handler, follow_wrapped=False).bind(None)
    except TypeError as error:
        raise TypeError(f"work: handler must be a function that takes the item: {error}") from None
