"""Runs tasks in the child processes of `zraft_worker`.

Each task has its own `max_attempts`, but a queue has one limit, and needs a low one to stop a task that kills its
worker. So there are two counts:

- The job's attempts count interruptions: crashes, timeouts and lost claims. `Queue.work` handles these alone.
- The task's history counts exceptions. After one, the job is released with a delay, which uses none of its attempts, or
  it is rejected. If a quota has no room for the history, the job's attempts count instead, so retries always end.

A task that succeeds quickly costs no request beyond its claim and acknowledgment.
"""

import json
import logging
import threading
import time
from collections.abc import Callable
from concurrent.futures import Executor, ThreadPoolExecutor
from contextlib import suppress
from traceback import format_exception_only
from typing import Any

import django
from django.apps import apps
from django.conf import settings
from django.db import close_old_connections
from django.dispatch import Signal
from django.tasks import task_backends
from django.tasks.base import Task, TaskContext, TaskResult, TaskResultStatus
from django.tasks.signals import task_finished, task_started
from django.utils.json import normalize_json

import zraft
from zraft.integrations.django.backend import Backend
from zraft.integrations.django.records import MAX_RESULT_BYTES, Call, History, to_result
from zraft.recipes import Item

log = logging.getLogger("zraft.integrations.django")

SLOW_SECONDS = 0.1
"""A task's start is stored once it has run for this long."""

HISTORY_SECONDS = 7 * 86400
"""The TTL of an unfinished task's history. It removes that of a job which an operator has canceled."""

MAX_RETRY_SECONDS = 60

MAX_FAILED_IMPORTS = 10
"""For about four minutes, a task waits for the deploy that gives the workers its code."""


class Handler:
    """The handler for `work`. A child sets Django up when it unpickles this, before it takes a job."""

    def __init__(self, alias: str, worker_id: str, verbosity: int) -> None:
        if not apps.ready:
            django.setup()
        _log_to_stderr(verbosity)
        self._alias, self._worker_id, self._verbosity = alias, worker_id, verbosity
        self._watcher = ThreadPoolExecutor(1, "zraft-watcher")  # a timer thread for each task would slow quick ones

    def __reduce__(self) -> tuple[object, ...]:
        return Handler, (self._alias, self._worker_id, self._verbosity)

    def __call__(self, job: Item) -> str | None:
        close_old_connections()  # as around a request, or a restart of the database would fail every later task
        try:
            return Attempt(task_backends[self._alias], job, self._watcher).run(self._worker_id)
        finally:
            close_old_connections()


def _log_to_stderr(verbosity: int) -> None:
    """Without `DEBUG`, Django's default configuration would print nothing, not even a failure."""
    if settings.LOGGING or logging.root.handlers:
        return
    handler = logging.StreamHandler()
    handler.setFormatter(logging.Formatter("%(asctime)s %(levelname)s %(message)s"))
    for name in ("zraft",) if settings.DEBUG else ("zraft", "django.tasks"):
        logging.getLogger(name).addHandler(handler)
        logging.getLogger(name).setLevel(logging.INFO if verbosity else logging.WARNING)


def call_task(result: TaskResult) -> object:
    context = [TaskContext(task_result=result)] if result.task.takes_context else []
    return normalize_json(result.task.call(*context, *result.args, **result.kwargs))


class Attempt:
    """One delivery of a job."""

    def __init__(self, backend: Backend, job: Item, watcher: Executor) -> None:
        self._backend, self._job, self._watcher = backend, job, watcher
        self._queue_name = job.queue.removeprefix(f"{backend.alias}.")
        self._id = f"{self._queue_name}:{job.id}"
        self._key = backend.history_key(self._queue_name, job.id)
        self._call = Call.of(json.loads(job.value))
        self._history = History()
        self._may_be_stored = job.attempts > 1 or job.error is not None or job.due_at != job.added_at
        if self._may_be_stored:
            self._history = self._patiently(lambda: backend.read_history(self._queue_name, job.id))
        self._history.catch_up(job.attempts - 1, job.error)

    def run(self, worker_id: str) -> str | None:
        """Return the job's result, or else end the job."""
        history = self._history
        try:
            task = self._call.load(self._backend.alias, self._queue_name)
        except Exception as error:
            history.failed_imports += 1
            self._fail(None, error, history.failed_imports, MAX_FAILED_IMPORTS)
            return None
        history.start(worker_id)
        try:
            value = self._call_task(task)
        except BaseException as error:  # as in Django, `sys.exit` is a failure too
            history.failures += 1
            self._fail(task, error, history.failures, self._call.max_attempts)
            return None
        history.finished_at = time.time()
        try:
            stored = self._encode(value)
        except (TypeError, ValueError) as error:  # a retry would only repeat the task's effects
            self._fail(task, error, 1, 1)
            return None
        self._send(task_finished, task, TaskResultStatus.SUCCESSFUL, value)
        if self._may_be_stored:
            with suppress(zraft.ZraftError):  # then it expires
                self._backend.connect().delete(self._key, fence=self._job)
        return stored

    def _call_task(self, task: Task) -> object:
        ended, saving = threading.Event(), threading.Lock()

        def save_if_slow() -> None:
            ended.wait(SLOW_SECONDS)
            with saving, suppress(zraft.ZraftError):  # it is only for display
                if not ended.is_set():
                    self._save()

        self._watcher.submit(save_if_slow)
        try:
            return call_task(self._send(task_started, task, TaskResultStatus.RUNNING))
        finally:
            with saving:  # or that write could replace a later one
                ended.set()

    def _encode(self, value: object) -> str:
        stored = json.dumps({"call": vars(self._call), "history": vars(self._history), "value": value})
        if len(stored) > MAX_RESULT_BYTES:
            problem = f"The result takes {len(stored)} bytes with the arguments, over {MAX_RESULT_BYTES}"
            raise ValueError(f"{problem}: store the data elsewhere, and return its id.")
        return stored

    def _fail(self, task: Task | None, error: BaseException, count: int, limit: int) -> None:
        """Call this in the `except` block, where the job and the receivers of the signal look for the exception."""
        self._history.add_error(error)
        if count < limit:
            log.warning("Task id=%s path=%s failed, and will be retried", self._id, self._call.path, exc_info=True)
            if self._patiently(self._save):
                self._patiently(lambda: self._job.release(delay=min(2 ** (count - 1), MAX_RETRY_SECONDS)))
            else:
                self._patiently(self._job.give_back)
            return
        # Short and in ASCII, so that the job keeps it unchanged, and `catch_up` recognizes it.
        summary = "".join(format_exception_only(error)).strip().encode("ascii", "backslashreplace").decode()[:400]
        history = self._history
        history.job_error, history.finished_at = summary, time.time()
        history.failures = history.failed_imports = 0
        self._patiently(lambda: self._save(self._backend.option("keep_results")))
        self._patiently(lambda: self._job.reject(summary))
        if task is None:
            log.exception("Task id=%s path=%s cannot be imported", self._id, self._call.path)
        else:
            self._send(task_finished, task, TaskResultStatus.FAILED)

    def _send(self, signal: Signal, task: Task, status: TaskResultStatus, value: object = None) -> TaskResult:
        result = to_result(task, self._id, status, self._call, self._history, value)
        signal.send_robust(type(self._backend), task_result=result)  # a receiver's error must not repeat the task
        return result

    def _save(self, ttl: zraft.Duration = HISTORY_SECONDS) -> bool:
        """Store the history, and return whether there was room for it."""
        self._may_be_stored = True
        try:
            self._backend.connect().set(self._key, self._history.encode(), ttl=ttl, fence=self._job)
        except zraft.QuotaExceeded:
            return False
        return True

    def _patiently(self, request: Callable[[], Any]) -> Any:
        """Repeat a request through an outage, for as long as this worker holds the job."""
        while True:
            try:
                return request()
            except zraft.Unavailable, zraft.OutcomeUnknown:
                if self._job.lost:
                    raise
