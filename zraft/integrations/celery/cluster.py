"""How the broker and the result backend reach the cluster, and what they do if it is down or full.

A task waits through an outage. It does not wait at a full quota, because only the workers free any space there. So
what a workflow needs to go on, which is a successor or a part of a chord, makes its task a dead letter if it does not
fit. Any other result is dropped.
"""

import logging
import time
from collections.abc import Callable, Mapping
from typing import Any

from celery import current_app
from celery.exceptions import Reject

import zraft
from zraft.integrations.connection import connect

log = logging.getLogger("zraft.integrations.celery")

OUTAGE = zraft.Unavailable, zraft.OutcomeUnknown
RETRY_SECONDS = 1.0


class NoRoom(Reject, zraft.QuotaExceeded):
    """A full quota within a task. Unless the task catches this, Celery rejects its message."""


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
            if current_app.current_worker_task is None:
                raise
            raise NoRoom(str(error)) from None
        except OUTAGE as error:
            if current_app.current_worker_task is None:
                raise
            log.warning("the task waits for the cluster: %s", error)
            time.sleep(RETRY_SECONDS)
