"""Background work that has a thread or a task only while there is something to do."""

from __future__ import annotations

import asyncio
import threading
from collections.abc import Awaitable, Callable, Coroutine
from typing import Any, Protocol

from zraft.client.waiting import finish


class Runner(Protocol):
    def start(self, work: Coroutine[Any, Any, None]) -> None: ...


class Threads:
    def __init__(self) -> None:
        self._threads: set[threading.Thread] = set()

    def start(self, work: Coroutine[Any, Any, None]) -> None:
        thread = threading.Thread(target=finish, args=(work,), name="zraft-replicated", daemon=True)
        try:
            thread.start()
        except RuntimeError:  # there are too many threads, or this is an `atexit` handler
            if not self._threads or threading.current_thread() in self._threads:
                work.close()
                raise
            finish(work)
        else:
            self._threads.difference_update([each for each in self._threads.copy() if not each.is_alive()])
            self._threads.add(thread)

    def join(self) -> None:
        for thread in self._threads.copy() - {threading.current_thread()}:
            thread.join()


class Tasks:
    def __init__(self) -> None:
        self._tasks: set[asyncio.Task[None]] = set()

    def start(self, work: Coroutine[Any, Any, None]) -> None:
        self._tasks.add(task := asyncio.create_task(work))
        task.add_done_callback(self._tasks.discard)

    async def join(self) -> None:
        if self._tasks:
            await asyncio.wait(self._tasks)  # not canceled, so that a command in flight learns whether it was committed


class Worker:
    """Runs `step` for as long as `has_work` holds. `wake` may be called from any thread, and takes no lock."""

    def __init__(self, runner: Runner, has_work: Callable[[], object], step: Callable[[], Awaitable[None]]) -> None:
        self._runner = runner
        self._has_work = has_work
        self._step = step
        self._vacancy = [True]
        """Several threads may start at once. Only the one that pops this item works."""

    def wake(self) -> None:
        if self._vacancy and self._has_work():
            try:
                self._runner.start(self._run())
            except RuntimeError:
                return  # the next change tries again, and callers have timeouts

    async def _run(self) -> None:
        # The outer check finds work that arrived after the inner one, while `wake` saw no vacancy.
        while self._has_work():
            try:
                self._vacancy.pop()
            except IndexError:
                return
            try:
                while self._has_work():
                    await self._step()
            finally:
                self._vacancy.append(True)
