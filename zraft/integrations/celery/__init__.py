"""Importing this registers ``zraft://`` as a Celery broker and result backend. Do that before you create the app.

By default, Celery acknowledges a task when it starts, so a crash loses every running task. On zraft, a worker
acknowledges late, and retries a task whose pool process has died, unless the app or the task says otherwise. The queue
limits those attempts, which other brokers leave to the application.

Left out: gossip, `add_to_chord`, and AMQP's expiry of messages and queues. A worker enforces a task's `expires`.
"""

from typing import Any

from celery import shared_task, signals
from celery.app.backends import BACKEND_ALIASES
from celery.app.defaults import DEFAULTS
from celery.worker.consumer.mingle import Mingle
from kombu.transport import TRANSPORT_ALIASES
from kombu.utils.imports import symbol_by_name

import zraft
from zraft.integrations.celery.cluster import RejectWithoutRoom
from zraft.integrations.celery.jobs import REPORT_TASK

TRANSPORT_ALIASES["zraft"] = "zraft.integrations.celery.transport:Transport"
BACKEND_ALIASES["zraft"] = "zraft.integrations.celery.results:Backend"
Mingle.compatible_transports.add("zraft")  # a new worker asks the others which tasks are revoked

# For other brokers this still means False, but unlike False it shows that nobody has chosen it.
DEFAULTS["task_acks_late"] = None


@signals.worker_init.connect
def _acknowledge_late(sender: Any, **_: object) -> None:
    with sender.app.connection_for_read() as connection:
        if connection.transport.driver_type != "zraft":
            return
    for task in sender.app.tasks.values():
        for option in ("acks_late", "reject_on_worker_lost"):
            if getattr(task, option) is None:
                setattr(task, option, True)
        if task.acks_late and not issubclass(base := symbol_by_name(task.Request), RejectWithoutRoom):
            task.Request = type(base.__name__, (RejectWithoutRoom, base), {})


@shared_task(name=REPORT_TASK, bind=True)
def _report_dead_letter(task: Any, /, *args: object, **kwargs: object) -> None:
    """Fail in place of a dead letter, so that Celery tells its caller, chain, chord and error callbacks."""
    raise zraft.JobFailed(task.request.zraft_error)
