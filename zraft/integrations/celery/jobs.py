"""Messages as the jobs of a queue.

Only `work` has the quarantine for a job that kills its worker, and acknowledges through an outage. So a consumer runs
it in the background, and each handler waits for Celery's *verdict* on its message: the function that ends the job.

A job that crashes in its last attempt becomes a dead letter without any handler, so its caller would wait forever.
That attempt therefore first adds a *report*: a copy of the message, which runs `REPORT_TASK` instead. A report is put
off while its job is in the queue, is delivered if the job is dead, and is dropped otherwise.
"""

from contextlib import suppress
from datetime import UTC, datetime
from typing import Any

from celery.utils.time import maybe_iso8601, maybe_make_aware
from kombu.utils.json import dumps, loads

import zraft
from zraft.recipes import Item, Queue

REPORT_TASK = "zraft.dead_letter"
REPORT_SECONDS = 2.0

type Payload = dict[str, Any]


def take_delay(payload: Payload) -> float:
    """Remove a task's ETA, and return the time until then. A worker would hold the job's claim for all that time."""
    if "task" not in (headers := payload["headers"]) or not headers.get("eta"):
        return 0.0
    payload["headers"] = headers | {"eta": None}
    return max(0.0, (maybe_make_aware(maybe_iso8601(headers["eta"])) - datetime.now(UTC)).total_seconds())


def unpack(queue: Queue, job: Item, max_attempts: int) -> Payload | None:
    """Return the message to deliver, or None for a report that has nothing to say yet."""
    payload = loads(job.value)
    headers, properties = payload["headers"], payload["properties"]
    if headers.get("task") == REPORT_TASK:
        if (status := queue.find(headers["zraft_job"])) is None:
            return None
        if status.state != "dead":
            job.release(delay=REPORT_SECONDS)
            return None
        headers["zraft_error"] = f"the task is a dead letter after {status.attempts} attempts: {status.error}"
    elif "task" in headers and job.attempts >= max_attempts:
        report = payload | {"headers": headers | {"task": REPORT_TASK, "zraft_job": job.id}}
        with suppress(zraft.InvalidRequest):  # a full quota must not cost the job its attempt
            queue.put(dumps(report), delay=REPORT_SECONDS, priority=job.priority, unique=job.id)
    properties["delivery_tag"] = f"{job.id}/{job.token}"  # after an outage, a worker can have the job twice
    properties["delivery_info"]["redelivered"] = job.attempts > 1
    return payload


def requeue(job: Item) -> None:
    """Count the attempt, because this is also Celery's verdict on a task that has killed its pool process."""
    try:
        raise RuntimeError("the task's process died, or the task was rejected")
    except RuntimeError:
        job.give_back()


def reject(job: Item) -> None:
    job.reject("the worker rejected the message; see its log")
