"""Cron schedules. Every worker enqueues each period, and `once` makes one task of that, so there is no leader.

Only the latest period of an entry is enqueued, and only for `CATCH_UP` after its start.
"""

import logging
import threading
import time
from datetime import datetime

from cronsim import CronSim
from django.db import close_old_connections
from django.tasks.exceptions import InvalidTask
from django.utils import timezone

import zraft
from zraft.integrations.django.records import import_task
from zraft.integrations.django.task import Task

log = logging.getLogger("zraft.integrations.django")

CATCH_UP = 3600
WITHIN = 2 * CATCH_UP
"""The rest is for workers whose clocks are behind."""


class Entry:
    """One task of the schedule, in one worker."""

    def __init__(self, alias: str, path: str, expression: str) -> None:
        task = import_task(path)
        if not isinstance(task, Task) or task.unique or task.once:
            raise InvalidTask("A scheduled task must be declared for a zraft backend, and without unique or once.")
        self._task = task.using(backend=alias)
        self._expression = expression
        self._enqueued = 0.0
        self._latest_start(time.time())  # to reject a bad expression now

    def _latest_start(self, now: float) -> float:
        # With a fraction of a second, cronsim includes a period that starts in this second.
        local = datetime.fromtimestamp(now, timezone.get_default_timezone()).replace(microsecond=1)
        start = next(CronSim(self._expression, local, reverse=True), None)
        return 0.0 if start is None else start.timestamp()

    def enqueue_if_due(self, now: float) -> None:
        start = self._latest_start(now)
        if start <= self._enqueued or now - start > CATCH_UP:
            return
        try:
            self._task.using(once=f"schedule:{start:.0f}", within=WITHIN).enqueue()
        except zraft.ZraftError as error:
            log.warning("Task path=%s is due, but not enqueued yet: %s", self._task.module_path, error)
            return
        except Exception:  # as from a signal receiver; it must not end the schedule
            log.exception("Task path=%s is due, and may not be enqueued", self._task.module_path)
        self._enqueued = start
        close_old_connections()  # those of signal receivers


def run_schedule(entries: list[Entry], stopped: threading.Event) -> None:
    while entries and not stopped.wait(1 - time.time() % 1):
        for entry in entries:
            entry.enqueue_if_due(time.time())
