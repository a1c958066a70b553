"""What `work` does differently with threads and with tasks."""

from __future__ import annotations

import asyncio
import contextvars
import dis
import inspect
import sys
import threading
import traceback
from collections.abc import Callable, Coroutine, Iterator
from contextlib import suppress
from itertools import pairwise
from math import inf
from types import AsyncGeneratorType, CoroutineType, FrameType, GeneratorType
from typing import Any

from zraft.client.waiting import finish
from zraft.recipes.queue.delivery import Delivery
from zraft.recipes.queue.item import AsyncItem, Item

Handler = Callable[[Any], object]
Body = Callable[[], Coroutine[Any, Any, object]]

Result = BaseException | bool
"""What a handler has raised, or else whether it was of the right kind."""


class Threads:
    """Runs the workers of a `Queue`. They are daemon threads, so a handler that hangs does not prevent an exit."""

    requirement = "Queue.work requires a plain function that does the job: use AsyncQueue for `async def`"
    return_seconds = 2.0
    """How long a stop waits for handlers to see that their jobs are lost."""

    def __init__(self) -> None:
        self._threads: dict[Delivery, int] = {}

    def start(self, body: Body) -> None:
        context = contextvars.copy_context()
        threading.Thread(target=lambda: context.run(finish, body()), name="zraft-worker", daemon=True).start()

    def notify(self, callback: Callable[[], None]) -> None:
        callback()

    async def call(self, handler: Handler, delivery: Delivery) -> Result:
        """Call the handler in a context of its own."""
        self._threads[delivery] = threading.get_ident()
        try:
            return _has_run(contextvars.copy_context().run(handler, Item(delivery)))
        except BaseException as error:
            return error
        finally:
            del self._threads[delivery]

    def locate(self, delivery: Delivery) -> str:
        """Return where the job's handler is, as in a traceback."""
        frame = sys._current_frames().get(self._threads.get(delivery, 0))
        frames = [] if frame is None else [each for each, _ in traceback.walk_stack(frame)]
        return _format_handler(frames[::-1])

    def cancel(self, delivery: Delivery) -> None:
        """A thread cannot be canceled."""

    def cancel_all(self) -> None:
        """See `cancel`."""


class Tasks:
    """Runs the workers of an `AsyncQueue`, in the current event loop."""

    requirement = "AsyncQueue.work requires an `async def` function that awaits the job: use Queue for blocking code"
    return_seconds = inf

    def __init__(self) -> None:
        self._loop = asyncio.get_running_loop()
        self._workers: dict[asyncio.Task[object], None] = {}
        self._jobs: dict[Delivery, asyncio.Task[None]] = {}

    def start(self, body: Body) -> None:
        task = self._loop.create_task(body())
        self._workers[task] = None
        task.add_done_callback(self._workers.pop)

    def notify(self, callback: Callable[[], None]) -> None:
        """Run `callback` in the loop. This is safe in any thread and in signal handlers."""
        with suppress(RuntimeError):  # the loop is closed
            self._loop.call_soon_threadsafe(callback)

    async def call(self, handler: Handler, delivery: Delivery) -> Result:
        """Call the handler in a task of its own, so that no job inherits a context or a cancellation from another."""
        results: list[Result] = []

        async def run() -> None:
            try:
                called = handler(AsyncItem(delivery))
                results.append(inspect.isawaitable(called) and _has_run(await called))
            except BaseException as error:  # a task would pass `SystemExit` on to the event loop, and end that
                results.append(error)

        task = self._jobs[delivery] = self._loop.create_task(run())
        try:
            await task
        except asyncio.CancelledError as error:  # before its first step, or after its last
            results.append(error)
        finally:
            del self._jobs[delivery]
        return results[0]

    def locate(self, delivery: Delivery) -> str:
        return _format_handler(list(_frames_of(self._jobs[delivery].get_coro())))

    def cancel(self, delivery: Delivery) -> None:
        self._jobs[delivery].cancel()

    def cancel_all(self) -> None:
        for task in self._workers:
            task.cancel()


def _frames_of(awaited: object) -> Iterator[FrameType]:
    """`Task.get_stack` has only the outermost coroutine."""
    while frame := getattr(awaited, "cr_frame", None):
        yield frame
        awaited = getattr(awaited, "cr_await", None)


def _format_handler(frames: list[FrameType]) -> str:
    """Format the frames, outermost first, that follow the last one of this module."""
    own = [at for at, frame in enumerate(frames) if frame.f_code.co_filename == __file__]
    inner = frames[own[-1] + 1 :] if own else []
    lines = traceback.StackSummary.extract((frame, frame.f_lineno) for frame in inner).format()
    return "".join(lines).rstrip() or "  (unknown)"


def _has_run(result: object) -> bool:
    """Return False for a result whose code has yet to run. Lambdas and decorators hide that until the call."""
    if isinstance(result, CoroutineType):
        result.close()
        return False
    return not isinstance(result, (GeneratorType, AsyncGeneratorType))


def check_handler(handler: Handler, runner: Threads | Tasks) -> None:
    """Raise `TypeError` for a handler that would fail every job."""
    if inspect.iscoroutinefunction(handler) if isinstance(runner, Threads) else _returns_nothing(handler):
        raise TypeError(runner.requirement)
    try:
        with suppress(ValueError):  # some built-in functions have no signature
            inspect.signature(handler, follow_wrapped=False).bind(None)
    except TypeError as error:
        raise TypeError(f"work: handler must be a function that takes the job: {error}") from None


def _returns_nothing(handler: object) -> bool:
    """Return whether this is a plain function that returns only None. In doubt it is not, and its call decides.

    A plain function may return a coroutine, as a decorator does. But calling one that does not would run a job, at
    every start of the worker.
    """
    code = getattr(handler, "__code__", None)
    is_function = inspect.isfunction(handler) or inspect.ismethod(handler)
    if not is_function or code is None or code.co_flags & (inspect.CO_COROUTINE | inspect.CO_ITERABLE_COROUTINE):
        return False
    are_none = []
    for previous, each in pairwise(dis.get_instructions(code)):
        if each.opname == "RETURN_CONST":
            are_none.append(each.argval is None)
        elif each.opname == "RETURN_VALUE":
            is_constant = previous.opname in ("LOAD_CONST", "LOAD_COMMON_CONSTANT")  # the latter from Python 3.15
            are_none.append(is_constant and previous.argval is None and not each.is_jump_target)
    return bool(are_none) and all(are_none)
