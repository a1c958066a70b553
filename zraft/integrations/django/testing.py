"""Backends for an application's tests. Django's own reject `max_attempts`, `unique` and `once`."""

import time
from datetime import timedelta
from typing import Any

from django.tasks import base
from django.tasks.backends import dummy
from django.tasks.base import TaskResult, TaskResultStatus
from django.tasks.signals import task_enqueued, task_finished, task_started
from django.utils.crypto import get_random_string

from zraft.integrations.django.records import Call, History, to_result
from zraft.integrations.django.task import Task, duplicate_options
from zraft.integrations.django.worker import call_task


class DummyBackend(dummy.DummyBackend):
    """Collects tasks in `results`, apart from duplicates, and runs none. `clear` also frees their keys."""

    task_class = Task

    def enqueue(self, task: base.Task, args: object, kwargs: object) -> TaskResult:
        self.validate_task(task)
        return self._earlier(task) or self._add(task, args, kwargs)

    def _add(self, task: base.Task, args: object, kwargs: object) -> TaskResult:
        return super().enqueue(task, args, kwargs)

    def _earlier(self, task: base.Task) -> TaskResult | None:
        key = _key(task)
        return key and next((each for each in self.results if _key(each.task) == key and _holds_key(each)), None)


class ImmediateBackend(DummyBackend):
    """Also runs each task at once, and retries it without a delay."""

    supports_defer = False

    def _add(self, task: base.Task, args: object, kwargs: object) -> TaskResult:
        call, history, result_id = Call.new(task, args, kwargs), History(), get_random_string(32)
        index = len(self.results)
        self.results.append(None)

        def send(signal: Any, status: TaskResultStatus, value: object = None) -> TaskResult:
            result = self.results[index] = to_result(task, result_id, status, call, history, value)
            signal.send(type(self), task_result=result)
            return result

        send(task_enqueued, TaskResultStatus.READY)
        while True:
            history.start("immediate")
            running = send(task_started, TaskResultStatus.RUNNING)
            try:
                value = call_task(running)
            except (Exception, SystemExit) as error:
                history.add_error(error)
                if len(history.worker_ids) >= call.max_attempts:
                    history.finished_at = time.time()
                    return send(task_finished, TaskResultStatus.FAILED)
            else:
                history.finished_at = time.time()
                return send(task_finished, TaskResultStatus.SUCCESSFUL, value)


def _key(task: base.Task) -> tuple[object, ...] | None:
    options = duplicate_options(task)
    return (task.queue_name, options.get("unique"), options.get("once")) if options else None


def _holds_key(result: TaskResult) -> bool:
    within = result.task.within
    if within is None:
        return not result.is_finished
    seconds = within.total_seconds() if isinstance(within, timedelta) else within
    return time.time() < result.enqueued_at.timestamp() + seconds
