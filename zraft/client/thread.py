"""The background thread of a `Client`, and how callers hand requests to it and wait for answers.

Calls come from everywhere in a program: from a forked process, in which the thread does not exist; from a signal
handler that interrupted another call; from `__del__` and the callbacks of weak references, which Python runs in any
thread, also in this one; from greenlets of gevent and eventlet. And an exception, such as a time limit by signal, can
end a call between any two steps. Therefore:

- Callers take no lock, and every step of handing over a request may be skipped or done twice.
- Every wait for the thread has a time limit.
- Where the thread cannot serve a caller, a successor does, with its own connection and session.
"""

from __future__ import annotations

import _socket
import _thread
import os
import random
import select
import socket
import threading
import time
from collections import deque
from collections.abc import Callable, Sequence
from contextlib import suppress
from functools import partial
from math import inf
from typing import Any

from zraft.client import requests
from zraft.client.polling import Polling
from zraft.client.protocol.core import ClientCore
from zraft.client.protocol.link import Call
from zraft.client.requests import Request, failure
from zraft.client.survey import StatusSurvey
from zraft.errors import Closed, Unavailable, ZraftError
from zraft.net.native_threads import native
from zraft.net.options import Security

# How long closing may take to end the session on the nodes, where it would expire by itself.
CLOSE_SECONDS = 0.2

# The core answers every call at its deadline at the latest. Without an answer for so much longer, the thread hangs.
GRACE_SECONDS = 1.0

FOREVER_SECONDS = threading.TIMEOUT_MAX / 2  # threads can wait no longer than twice that

Action = Callable[[ClientCore], object]

_NEW, _RUNNING, _BLOCKED, _ENDED = range(4)
"""States of a `ClientThread`. `_BLOCKED`: it runs a finalizer of the program that waits for an answer itself."""

_AWAKE = [True]


def _is_patched() -> bool:
    """Whether gevent or eventlet patched the standard library. Then to wait for a lock blocks all greenlets."""
    return _thread.start_new_thread.__module__ != "_thread" or select.select.__module__ != "select"


class Answer:
    """The answer to one request, which `thread` will give and one caller waits for."""

    __slots__ = ("_arrived", "_call", "_error", "_thread", "_value", "is_there")

    def __init__(self, thread: ClientThread | None = None) -> None:
        self._thread = thread
        self._arrived = native.allocate_lock()
        self._arrived.acquire()
        self._call: Call | None = None
        self._value: Any = None
        self._error: ZraftError | None = None
        self.is_there = False

    def __call__(self, value: Any, error: ZraftError | None) -> None:
        self._value = value
        self._error = error
        self.is_there = True
        self._arrived.release()

    def wait(self, seconds: float) -> bool:
        if self.is_there:
            return True
        if not 0.0 <= seconds <= FOREVER_SECONDS:
            seconds = 0.0 if seconds < 0.0 else FOREVER_SECONDS
        if _is_patched():
            with suppress(AssertionError):  # raised in the greenlet of the event loop, which cannot sleep
                return self._wait_among_greenlets(seconds)
        return self._arrived.acquire(True, seconds) or self.is_there

    def _wait_among_greenlets(self, seconds: float) -> bool:
        # Lets the other greenlets run. A greenlet cannot be woken by another thread, so this one polls.
        started = time.monotonic()
        waited = 0.0
        while not self.is_there and waited < seconds:
            time.sleep(min(max(waited / 8, 0.0002), 0.05, seconds - waited))
            waited = time.monotonic() - started
        return self.is_there

    def take(self) -> Any:
        self._call = None
        if self._error is None:
            return self._value
        try:
            raise self._error
        finally:
            self._error = None  # breaks a reference cycle, which would keep the caller's variables alive

    def is_lost(self) -> bool:
        """Whether it will never arrive, because its thread does not serve this caller (any more): after a fork."""
        return not self.is_there and self._thread is not None and self._thread.serving() is not self._thread

    def give_up(self) -> None:
        """Cancel the request, and wake the caller that waits for the answer."""
        if self._thread is not None:
            self._thread.act(self.withdraw)

    def race(self, request: Request, deadline: float) -> None:
        """Send an equivalent request, and use its response if that arrives first."""

        def on_done(core: ClientCore, value: Any, error: ZraftError | None) -> None:
            if error is None and not self.is_there and self._call is not None:
                core.cancel(self._call)
                self(value, None)

        if self._thread is not None and not self.is_there and not self.is_lost():
            self._thread.act(lambda core: core.submit(request, deadline, partial(on_done, core)))

    def submit(self, request: Request, deadline: float, endpoint: str | None, core: ClientCore) -> None:
        """Hand the request to the core. Only the client's thread calls this."""
        self._call = core.submit(request, deadline, self, endpoint)

    def withdraw(self, core: ClientCore) -> None:
        """Cancel the request in the core, if it is not answered yet. Only the client's thread calls this."""
        if not self.is_there:
            if self._call is not None:
                core.cancel(self._call)
                self._call = None
            self(None, Closed("the request was cancelled"))


class Wakeup:
    """A pair of sockets by which other threads wake one that polls `receiver`.

    They are closed when nothing refers to them any more. So no caller can write to a descriptor that was closed and has
    become another file's. A forked process does not close them: a daemon closes all inherited descriptors at its start,
    and uses the numbers again.
    """

    def __init__(self) -> None:
        # `socket.socketpair` may be patched by gevent or eventlet. On Windows there is no other.
        pair: tuple[_socket.socket, _socket.socket] = getattr(_socket, "socketpair", socket.socketpair)()
        self.receiver, self._sender = pair
        self.receiver.setblocking(False)
        self._sender.setblocking(False)
        self._pid = os.getpid()

    def __del__(self) -> None:
        if "_pid" not in vars(self):  # too many files were open to make the pair
            return
        is_inherited = self._pid != os.getpid()
        for end in (self.receiver, self._sender):
            end.detach() if is_inherited else end.close()

    def send(self) -> None:
        """Wake the thread, or keep it from falling asleep."""
        try:
            self._sender.send(b"\0")
        except BlockingIOError:
            return  # the buffer is full, which wakes it as well


class _UnpatchedThread:
    """In place of `threading.Thread` where gevent or eventlet have made greenlets of those."""

    def __init__(self, target: Callable[[], object], name: str, daemon: bool) -> None:
        self._target = target
        self._ended = native.allocate_lock()
        self._ended.acquire()

    def start(self) -> None:
        native.start_new_thread(self._run, ())

    def join(self, timeout: float) -> None:
        if self._ended.acquire(True, timeout):
            self._ended.release()

    def _run(self) -> None:
        try:
            self._target()
        finally:
            self._ended.release()


def new_thread(target: Callable[[], object], name: str) -> threading.Thread | _UnpatchedThread:
    """A thread that does not keep the interpreter from exiting, also where gevent or eventlet patched those."""
    kind = _UnpatchedThread if _is_patched() else threading.Thread
    return kind(target=target, name=name, daemon=True)


def run_apart(function: Callable[[], object]) -> None:
    """Call a function of the user in a thread of its own: it may do anything, and take its time."""
    new_thread(function, "zraft-callback").start()


class ClientThread:
    """The thread that runs a client's core and its sockets. It starts with the first request.

    Callers append actions to a queue, which the thread executes between two waits for its sockets.
    """

    def __init__(self, endpoints: Sequence[str], security: Security | None = None) -> None:
        self._endpoints = endpoints
        self._security = security
        self._core = ClientCore(endpoints, random.Random())
        self._actions: deque[Action] = deque()
        self._state = _NEW
        self._woken = _AWAKE
        """Empty while the thread sleeps and nobody has woken it yet. Each sleep has its own list, so that a caller that
        marks it late does not mark a later sleep."""
        self._stopping = False
        self._pid = os.getpid()
        self._ident: int | None = None
        self._wakeup: Wakeup
        self._vacancy = [True]
        """Whoever removes the item is the thread: several may have been started at the same time."""
        self._threads: list[threading.Thread | _UnpatchedThread] = []
        self._successors: list[ClientThread] = []

    # ---- from any thread -----------------------------------------------------------------------------------------

    def serving(self) -> ClientThread:
        """Return this object, or the successor that can serve the caller: in a forked process, after the thread has
        failed, and where the caller runs in this thread or the thread waits for such a caller."""
        thread = self
        while thread._pid != os.getpid() or thread._state >= _BLOCKED or thread._ident == native.get_ident():
            if thread._ident == native.get_ident() and thread._state != _ENDED:
                thread._state = _BLOCKED
            successors = thread._successors
            if not successors:
                successors.append(ClientThread(self._endpoints, self._security))
            following = successors[0]  # other callers may have appended one at the same time
            if following._successors and following._is_gone():
                successors[0] = following = following._successors[0]
            thread = following
        return thread

    def _is_gone(self) -> bool:
        return self._pid != os.getpid() or self._state == _ENDED

    def ask(self, request: Request, deadline: float, endpoint: str | None = None) -> Any:
        answer = Answer()
        try:
            self.act(partial(answer.submit, request, deadline, endpoint))
            return _result(answer, request, deadline)
        finally:
            if not answer.is_there:
                self._actions.append(answer.withdraw)

    def ask_all(self, all_requests: Sequence[Request], deadline: float) -> list[Any]:
        """The answers to several requests, which travel together. Raises the first error."""
        answers = [(Answer(), request) for request in all_requests]

        def submit(core: ClientCore) -> None:
            for answer, request in answers:
                answer.submit(request, deadline, None, core)

        try:
            self.act(submit)
            return [_result(answer, request, deadline) for answer, request in answers]
        finally:
            self._actions.extend([answer.withdraw for answer, _ in answers if not answer.is_there])

    def begin(self, request: Request) -> Answer:
        answer = Answer(self)
        self.act(partial(answer.submit, request, inf, None))
        return answer

    def survey(self, deadline: float, all_members: bool) -> list[dict[str, Any]]:
        """Ask the nodes for their status. See `StatusSurvey`."""
        answer = Answer()
        self.act(lambda core: StatusSurvey(core, deadline, all_members, lambda reports: answer(reports, None)))
        reports: list[dict[str, Any]] = _result(answer, requests.status(), deadline)
        return reports

    def request_stop(self) -> None:
        """Have the thread and its successors end the session and themselves."""
        self._stopping = True
        if self._state != _NEW and not self._is_gone():
            self.act(_nothing)  # wakes it
        for successor in self._successors:
            successor.request_stop()

    def join(self) -> None:
        """Wait a short time for the end of the thread and its successors."""
        if self._pid == os.getpid() and self._ident != native.get_ident():
            for thread in self._threads:
                thread.join(CLOSE_SECONDS + GRACE_SECONDS)
        for successor in self._successors:
            successor.join()

    def act(self, action: Action) -> None:
        """Have the thread call `action(core)`. Raises `Unavailable` if no thread can be started."""
        self._actions.append(action)
        # The thread sets `_woken` and `_state` before it looks at the actions: so it sees this one, or is woken.
        woken = self._woken
        if not woken:
            self._wakeup.send()
            woken.append(True)
        elif self._state == _NEW:
            self._start()
        elif self._state == _ENDED:
            self._do_actions()  # the core is closed, and refuses requests at once

    def _start(self) -> None:
        # Several callers may do this at the same time. All threads but one end at once.
        try:
            thread = new_thread(partial(self._run, Wakeup()), "zraft-client")
            thread.start()
        except (OSError, RuntimeError) as error:  # too many files or threads, or the interpreter is shutting down
            raise Unavailable(f"the client's thread cannot be started: {error}") from None
        self._threads.append(thread)

    # ---- the thread ----------------------------------------------------------------------------------------------

    def _run(self, wakeup: Wakeup) -> None:
        try:
            self._vacancy.pop()
        except IndexError:
            return
        self._ident = native.get_ident()
        self._wakeup = wakeup
        self._state = _RUNNING
        try:
            self._work(Polling(self._core, wakeup.receiver, self._security))
        except BaseException as error:
            self._core.close(0.0, _nothing, f"the client's thread failed: {error!r}")
            raise
        finally:
            self._woken = _AWAKE
            self._state = _ENDED
            self._do_actions()

    def _work(self, polling: Polling) -> None:
        closed: list[bool] = []

        def on_closed() -> None:
            closed.append(True)
            self._actions.append(_nothing)  # keeps the thread from sleeping: this may be called just before

        try:
            while not self._stopping:
                self._turn(polling)
            self._core.close(time.monotonic() + CLOSE_SECONDS, on_closed)
            while not closed:
                self._turn(polling)
        finally:
            polling.close()

    def _turn(self, polling: Polling) -> None:
        self._state = _RUNNING
        self._do_actions()
        polling.send()
        self._woken = []
        polling.wait(0.0 if self._actions else inf)
        self._woken = _AWAKE

    def _do_actions(self) -> None:
        actions = self._actions
        while actions:
            try:
                action = actions.popleft()
            except IndexError:  # another thread took the last one: after the end of this one, callers do this
                return
            action(self._core)


def _result(answer: Answer, request: Request, deadline: float) -> Any:
    if answer.wait(deadline - time.monotonic()) or answer.wait(GRACE_SECONDS):
        return answer.take()
    raise failure(request, "no answer in time, not even from the client's own thread", True)


def _nothing(*_: object) -> None:
    pass
