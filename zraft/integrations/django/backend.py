"""The backend: it adds a job for each task, and derives a task's result from that job."""

import json
import re
import time
from bisect import bisect_right
from collections.abc import Iterator
from typing import Any

from asgiref.sync import sync_to_async
from django.apps import apps
from django.core import checks
from django.tasks import base
from django.tasks.backends.base import BaseTaskBackend
from django.tasks.base import TaskResult, TaskResultStatus
from django.tasks.exceptions import InvalidTask, TaskResultDoesNotExist
from django.tasks.signals import task_enqueued

import zraft
from zraft.integrations.connection import connect
from zraft.integrations.django.records import MAX_CALL_BYTES, Call, History, to_result
from zraft.integrations.django.schedule import Entry
from zraft.integrations.django.task import Task, duplicate_options
from zraft.recipes import Queue

DEFAULTS: dict[str, Any] = {
    "endpoints": None,
    "credentials": None,
    "prefix": None,
    "ttl": 15,
    "keep_results": 86400,
    "schedule": {},
}

MAX_INTERRUPTIONS = 5
"""The `max_attempts` of each queue. Exceptions do not use these up, as `worker` explains."""

READ_SECONDS = 5
"""For a result that exists. With 0, an election would fail the read."""

PRIORITY_BOUNDS = (-49, -9, 0, 1, 2, 5, 10, 50, 100)
"""The lowest of Django's priorities for each of zraft's from 1 to 9. Small numbers are the usual ones."""

QUEUE_NAME = re.compile(r"[\w.:-]{1,32}")
"""Django promises ids of under 64 characters, and these have the queue's name. A slash could name another queue."""

RESULT_ID = re.compile(rf"({QUEUE_NAME.pattern}):([0-9a-f-]{{1,30}})")
STATUSES = {"claimed": TaskResultStatus.RUNNING, "dead": TaskResultStatus.FAILED}


class Backend(BaseTaskBackend):
    """Django creates one for each thread and asynchronous context, so it has no state."""

    task_class = Task
    supports_defer = supports_async_task = supports_get_result = supports_priority = True

    def option(self, name: str) -> Any:
        return self.options.get(name, DEFAULTS[name])

    def connect(self) -> zraft.Client:
        endpoints = self.option("endpoints")
        if isinstance(endpoints, list | tuple):
            endpoints = ",".join(endpoints)
        return connect(endpoints, self.option("credentials"), self.option("prefix"), "django/")

    def queue(self, name: str) -> Queue:
        return Queue(self.connect(), f"{self.alias}.{name}", ttl=self.option("ttl"), max_attempts=MAX_INTERRUPTIONS)

    def history_key(self, queue_name: str, job_id: str) -> str:
        return f"{self.alias}.{queue_name}/.history/{job_id}"

    def read_history(self, queue_name: str, job_id: str) -> History:
        return History.of(self.connect().get_json(self.history_key(queue_name, job_id)) or {})

    def has_queue(self, name: str) -> bool:
        return bool(QUEUE_NAME.fullmatch(name)) and (not self.queues or name in self.queues)

    def validate_task(self, task: base.Task) -> None:
        super().validate_task(task)
        if not self.has_queue(task.queue_name):
            raise InvalidTask(f"Queue {task.queue_name!r} must be named with 1 to 32 letters, digits or any of _.:-")

    def enqueue(self, task: base.Task, args: object, kwargs: object) -> TaskResult:
        result, is_new = self._put(task, args, kwargs)
        if is_new:
            task_enqueued.send(type(self), task_result=result)
        return result

    async def aenqueue(self, task: base.Task, args: object, kwargs: object) -> TaskResult:
        # Not in Django's one thread for blocking code, which an outage would hold up.
        result, is_new = await sync_to_async(self._put, thread_sensitive=False)(task, args, kwargs)
        if is_new:
            await task_enqueued.asend(type(self), task_result=result)
        return result

    def _put(self, task: base.Task, args: object, kwargs: object) -> tuple[TaskResult, bool]:
        self.validate_task(task)
        call = Call.new(task, args, kwargs)
        payload = call.encode()
        if len(payload) > MAX_CALL_BYTES:
            raise InvalidTask(f"{call.path} takes {len(payload)} bytes, over {MAX_CALL_BYTES}: pass ids, not data.")
        job_id = self.queue(task.queue_name).put(
            payload,
            delay=0 if call.run_after is None else max(0, call.run_after - time.time()),
            priority=bisect_right(PRIORITY_BOUNDS, task.priority),
            **duplicate_options(task),
        )
        result_id = f"{task.queue_name}:{job_id}"
        if not job_id.is_new:
            try:
                return self.get_result(result_id), False
            except TaskResultDoesNotExist:
                pass  # `once` has outlived the earlier task, of which only the id remains
        return to_result(task, result_id, TaskResultStatus.READY, call, History()), job_id.is_new

    def get_result(self, result_id: str) -> TaskResult:
        parts = RESULT_ID.fullmatch(str(result_id))
        if not parts or not self.has_queue(parts[1]):
            raise TaskResultDoesNotExist(result_id)
        queue_name, job_id = parts.groups()
        queue = self.queue(queue_name)
        job = queue.find(job_id)
        if job is None:
            raise TaskResultDoesNotExist(result_id)
        if job.value is None:
            try:
                stored = json.loads(queue.result(job_id, timeout=READ_SECONDS) or b"")
            except (zraft.JobNotFound, zraft.ResultLost) as error:  # without its call, there is no task for a result
                raise TaskResultDoesNotExist(f"Task {result_id} has succeeded, but: {error}") from error
            status, value = TaskResultStatus.SUCCESSFUL, stored["value"]
            call, history = Call.of(stored["call"]), History.of(stored["history"])
        else:
            status, value = STATUSES.get(job.state, TaskResultStatus.READY), None
            call, history = Call.of(json.loads(job.value)), self.read_history(queue_name, job_id)
            history.catch_up(job.attempts or 0, job.error)
            if status == TaskResultStatus.RUNNING and history.started_at is None:  # its worker is about to store that
                history.started_at = history.last_attempted_at = time.time()
            if job.finished_at:  # it has only whole seconds, but also covers a crash
                history.finished_at = max(history.finished_at or 0, job.finished_at.timestamp())
        return to_result(call.load(self.alias, queue_name), result_id, status, call, history, value)

    async def aget_result(self, result_id: str) -> TaskResult:
        return await sync_to_async(self.get_result, thread_sensitive=False)(result_id)

    def check(self, **kwargs: object) -> Iterator[checks.CheckMessage]:
        """These send no request, so that `migrate` and `collectstatic` need no cluster."""
        where = f"TASKS[{self.alias!r}]"
        if not apps.is_installed("zraft.integrations.django"):
            hint = "Add 'zraft.integrations.django' to INSTALLED_APPS."
            yield checks.Error(f"{where} has no worker command.", hint, id="zraft.E001")
        for name in sorted(self.options.keys() - DEFAULTS.keys()):
            hint = f"The options are: {', '.join(DEFAULTS)}."
            yield checks.Error(f"{where} has the unknown option {name!r}.", hint, id="zraft.E002")
        schedule = self.option("schedule")
        if not isinstance(schedule, dict):
            yield checks.Error(f"{where}: schedule must map the paths of tasks to cron expressions.", id="zraft.E003")
            return
        for path, expression in schedule.items():
            try:
                Entry(self.alias, path, expression)
            except Exception as error:  # an import can raise anything
                yield checks.Error(f"{where} cannot schedule {path!r} at {expression!r}: {error}", id="zraft.E003")
