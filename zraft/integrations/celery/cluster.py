"""How the broker and the result backend reach the cluster, and what they do if it is down or full.

A task waits through an outage. It does not wait at a full quota, because only the workers free any space there. So
what a workflow needs to go on, which is a successor or a part of a chord, makes its task a dead letter if it does not
fit. Any other result is dropped.
"""

import logging
import time
from collections.abc import Callable, Mapping
from typing import Any

from billiard.einfo import ExceptionWithTraceback
from celery import current_app
from celery.exceptions import Reject
from celery.worker.request import Request
from celery.worker.state import task_ready

import zraft
from zraft.integrations.connection import connect

log = logging.getLogger("zraft.integrations.celery")

OUTAGE = zraft.Unavailable, zraft.OutcomeUnknown
RETRY_SECONDS = 1.0


class NoRoom(zraft.QuotaExceeded):
    """The broker or the backend has met a full quota, as opposed to a task's own use of zraft."""


def lacks_room(error: Any) -> bool:
    error = error.exc if isinstance(error, ExceptionWithTraceback) else error
    return isinstance(error.reason if isinstance(error, Reject) else error, NoRoom)  # `retry` wraps it


class RejectWithoutRoom(Request):
    """A base of the `Request` class of each task that is acknowledged late."""

    def on_failure(self, exc_info: Any, *args: Any, **kwargs: Any) -> None:
        if not lacks_room(exc_info.exception):
            return super().on_failure(exc_info, *args, **kwargs)
        task_ready(self)
        self.reject(requeue=False)


def can_be_requeued() -> bool:
    """Return whether this code runs in a task that becomes a dead letter if it raises `NoRoom`."""
    task = current_app.current_worker_task
    return bool(task and not task.request.is_eager and RejectWithoutRoom in getattr(task.Request, "__bases__", ()))


def open_namespace(url: str | None, options: Mapping[str, Any]) -> zraft.Client:
    address = (url or "").partition("://")[2].rstrip("/")
    if any(character in address for character in ",/@?"):  # Celery cannot print a URL with several ports
        advice = "put anything else into the transport options `endpoints`, `credentials` and `prefix`"
        raise zraft.ConfigError(f"Celery's URL must be zraft:// or zraft://HOST:PORT; {advice}")
    return connect(address or options.get("endpoints"), options.get("credentials"), options.get("prefix"), "celery/")


def patiently[**P, T](call: Callable[P, T], *args: P.args, **kwargs: P.kwargs) -> T:
    """Within a task, wait through an outage, or its result and its successors would be lost. Elsewhere, raise."""
    while True:
        try:
            return call(*args, **kwargs)
        except zraft.QuotaExceeded as error:
            raise NoRoom(*error.args) from None
        except OUTAGE as error:
            if current_app.current_worker_task is None:
                raise
            log.warning("the task waits for the cluster: %s", error)
            time.sleep(RETRY_SECONDS)
