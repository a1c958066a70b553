"""The worker's side: has its child load the handler and run jobs, and replaces it when it has ended."""

from __future__ import annotations

import inspect
import logging
import os
import pickle
import re
import sys
from contextlib import suppress
from traceback import FrameSummary
from typing import Any

from zraft.client.waiting import finish
from zraft.errors import ZraftError
from zraft.recipes.queue.delivery import Delivery
from zraft.recipes.queue.isolation import child
from zraft.recipes.queue.isolation.child import Job, Request, Response, Setup
from zraft.recipes.queue.isolation.process import Child, Ended
from zraft.recipes.queue.records import describe
from zraft.recipes.queue.runners import Caller, Failure, Handler, Result, Threads, format_handler
from zraft.recipes.waiting import Deadline

log = logging.getLogger("zraft.recipes.queue")

SLOW_START_SECONDS = 60.0

_FRAME = re.compile(r'^  File "(.*)", line (\d+) in (.*)$', re.MULTILINE)


class Processes(Threads):
    """Runs the workers of a `Queue` as threads that have one child process each."""

    is_isolated = True
    after_timeout = ", and was killed"

    def __init__(self, grace: float) -> None:
        if child.is_loading:
            raise RuntimeError('each child imports the script, so call work under `if __name__ == "__main__":`')
        self._grace = grace
        self._callers: set[Caller] = set()

    def caller(self, handler: Handler) -> Caller:
        return _ChildCaller(_setup(handler), self._grace, self._callers)

    def cancel_all(self) -> None:
        for caller in self._callers.copy():
            caller.cancel()


def _setup(handler: Handler) -> Setup:
    try:
        pickled = pickle.dumps(handler)
    except Exception as error:
        advice = "use a function at the top level of a module"
        raise TypeError(f"work: with isolate, the handler must be picklable; {advice}: {describe(error)}") from error
    # Not `spawn.get_preparation_data`, which would fix the application's start method for `multiprocessing`.
    preparation: dict[str, Any] = {"sys_argv": sys.argv}
    script = vars(sys.modules["__main__"])
    if script.get("__spec__") is not None:
        preparation["init_main_from_name"] = script["__spec__"].name
    elif os.path.isfile(script.get("__file__", "")):
        preparation["init_main_from_path"] = script["__file__"]
    return Setup(preparation, pickled)


class _ChildCaller(Caller):
    """It is in the set of `callers` until it is closed."""

    def __init__(self, setup: Setup, grace: float, callers: set[Caller]) -> None:
        self._setup = setup
        self._grace = grace
        self._callers = callers
        self._child: Child | None = None
        callers.add(self)

    @property
    def is_ready(self) -> bool:
        return self._child is not None and self._child.is_alive

    async def prepare(self, working: Deadline) -> None:
        # The signal that stops a worker can also reach a child that cannot handle it yet, so one death is not an error.
        if not self.is_ready:
            with suppress(Ended):
                return self._start(working)
            try:
                self._start(working)
            except Ended as end:
                raise RuntimeError(f"work: a child process {end} while it loaded the handler") from None

    def _start(self, working: Deadline) -> None:
        if self._child is not None:
            self._child.close()
        try:
            self._child = Child()
        except OSError as error:
            advice = "raise the limits on open files and processes, or lower concurrency"
            raise RuntimeError(f"work: cannot start a child process: {error}; {advice}") from error
        self._child.send(self._setup)
        slow = Deadline(SLOW_START_SECONDS)
        while (response := self._child.receive()) is None:
            if working.is_interrupted:
                self._child.kill()
                working.raise_if_interrupted()
            if slow.expired:
                log.warning("a child process is still loading the handler after %g s", SLOW_START_SECONDS)
                slow = Deadline()
        if isinstance(response, Failure):
            cause = RuntimeError(f"in the child process:{response.details}")
            raise RuntimeError(f"work: a child process cannot load the handler: {response.error}") from cause

    async def call(self, delivery: Delivery) -> Result:
        assert self._child is not None
        job = Job(delivery.id, delivery.value, delivery.attempts, delivery.token, delivery.error, delivery.held.keys)
        grace = None
        try:
            self._child.send(job)
            while grace is None or not grace.expired:
                message: Request | Result | None = self._child.receive()
                if isinstance(message, Request):
                    self._child.send(_respond(delivery, message))
                elif message is not None:
                    if isinstance(message, Failure) and message.is_out_of_memory:
                        self._child.kill()  # after a leak, it would fail every later job
                    return message
                if grace is None and delivery.is_lost:
                    grace = Deadline(self._grace)
            self._child.kill()
            error = f"the job's process was killed, because it still ran {self._grace:g} s after its claim was lost"
        except Ended as end:
            error = f"the job's process {end}"
        return Failure(error, f": {error}")

    def locate(self) -> str:
        assert self._child is not None
        frames = reversed(_FRAME.findall(self._child.dump_stack()))
        return format_handler(FrameSummary(file, int(line), name) for file, line, name in frames)

    def cancel(self) -> None:
        if self._child is not None:
            self._child.kill()

    def close(self) -> None:
        if self._child is not None:
            with suppress(Ended):
                self._child.send(None)  # rather than a kill, so that its exit handlers run
                self._child.close()
        self._callers.discard(self)


def _respond(delivery: Delivery, request: Request) -> Response:
    result = None
    try:
        if request.method is not None:
            result = getattr(delivery, request.method)(*request.arguments)
        if inspect.iscoroutine(result):
            result = finish(result)
    except ZraftError as error:
        result = error
    return Response(request.number, result, delivery.is_lost, delivery.has_claim)
