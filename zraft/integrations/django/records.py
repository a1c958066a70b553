"""What is stored of a task, as JSON. Times are in seconds since 1970.

The `Call` is the job's payload. The `History` is a key with a TTL, which only a slow or failed task has. When a task
succeeds, the job's result replaces both, and adds the return value.

Workers of two releases share these during a deploy, so a field must never change its meaning, and unknown ones are
ignored.
"""

import json
import time
from dataclasses import dataclass, field, fields, replace
from datetime import UTC, datetime
from traceback import format_exception
from typing import Any, Self

from django.conf import settings
from django.tasks.base import Task, TaskError, TaskResult, TaskResultStatus
from django.tasks.exceptions import InvalidTask
from django.utils.json import normalize_json
from django.utils.module_loading import import_string

MAX_CALL_BYTES = 1_000_000
MAX_RESULT_BYTES = 1_500_000
"""A job's result can be slightly larger. The difference to `MAX_CALL_BYTES` leaves room for the rest of a result."""

MAX_ERRORS = 10
MAX_TRACEBACK_CHARACTERS = 8000


@dataclass
class Record:
    @classmethod
    def of(cls, stored: dict[str, Any]) -> Self:
        return cls(**{each.name: stored[each.name] for each in fields(cls) if each.name in stored})

    def encode(self) -> str:
        return json.dumps(vars(self))


@dataclass
class Call(Record):
    """A task and its arguments."""

    path: str
    args: list[Any]
    kwargs: dict[str, Any]
    priority: int
    max_attempts: int
    run_after: float | None
    enqueued_at: float

    @classmethod
    def new(cls, task: Task, args: object, kwargs: object) -> Self:
        arguments = normalize_json(args), normalize_json(kwargs)
        options = task.priority, getattr(task, "max_attempts", 1), task.run_after and task.run_after.timestamp()
        return cls(task.module_path, *arguments, *options, time.time())

    def load(self, alias: str, queue_name: str) -> Task:
        task = import_task(self.path)
        options = {"max_attempts": self.max_attempts} if hasattr(task, "max_attempts") else {}
        run_after = to_datetime(self.run_after)
        return replace(
            task, backend=alias, queue_name=queue_name, priority=self.priority, run_after=run_after, **options
        )


@dataclass
class History(Record):
    """The attempts of a task. `failures` and `failed_imports` start again when an operator requeues a failed task."""

    worker_ids: list[str] = field(default_factory=list)
    errors: list[tuple[str, str]] = field(default_factory=list)
    started_at: float | None = None
    last_attempted_at: float | None = None
    finished_at: float | None = None
    failures: int = 0
    failed_imports: int = 0
    job_error: str | None = None  # the job's own last error, once it is in `errors`

    def start(self, worker_id: str) -> None:
        self.worker_ids.append(worker_id)
        self.last_attempted_at = time.time()
        self.started_at = self.started_at or self.last_attempted_at

    def add_error(self, error: BaseException) -> None:
        self._add(f"{type(error).__module__}.{type(error).__qualname__}", "".join(format_exception(error)))

    def catch_up(self, attempts: int, job_error: str | None) -> None:
        """Add what only the job knows: a crash or a timeout, or the last error if the history has expired."""
        self.worker_ids += ["unknown"] * (attempts - len(self.worker_ids))
        if job_error and job_error != self.job_error:
            self._add("zraft.JobFailed", job_error)
            self.job_error = job_error

    def _add(self, class_path: str, traceback: str) -> None:
        if len(traceback) > MAX_TRACEBACK_CHARACTERS:  # the end may be only a long message
            half = MAX_TRACEBACK_CHARACTERS // 2
            traceback = f"{traceback[:half]}\n...\n{traceback[-half:]}"
        self.errors = [*self.errors, (class_path, traceback)][-MAX_ERRORS:]


def import_task(path: str) -> Task:
    """Refuse any other object, so that a payload cannot call an arbitrary function."""
    task = import_string(path)
    if not isinstance(task, Task):
        raise InvalidTask(f"{path} is not a task: decorate it with @task.")
    return task


def to_datetime(seconds: float | None) -> datetime | None:
    return None if seconds is None else datetime.fromtimestamp(seconds, UTC if settings.USE_TZ else None)


def to_result(
    task: Task, result_id: str, status: TaskResultStatus, call: Call, history: History, value: object = None
) -> TaskResult:
    is_finished = status in (TaskResultStatus.SUCCESSFUL, TaskResultStatus.FAILED)
    result = TaskResult(
        task=task,
        id=result_id,
        status=status,
        args=call.args,
        kwargs=call.kwargs,
        backend=task.backend,
        enqueued_at=to_datetime(call.enqueued_at),
        started_at=to_datetime(history.started_at),
        last_attempted_at=to_datetime(history.last_attempted_at),
        finished_at=to_datetime(history.finished_at) if is_finished else None,
        errors=[TaskError(exception_class_path=path, traceback=text) for path, text in history.errors],
        worker_ids=list(history.worker_ids),
    )
    object.__setattr__(result, "_return_value", value)  # as Django's own backends do
    return result
