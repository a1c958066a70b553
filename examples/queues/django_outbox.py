"""A transactional outbox for Django's tasks: a task is enqueued if and only if its transaction commits.

Save it as shop/outbox.py, import it in shop/models.py, and run `makemigrations` and `migrate`. Add
`"shop.outbox.relay": "* * * * *"` to the backend's `schedule`. Then call `outbox.enqueue(welcome, user.pk)` in the
transaction. The task keeps its options, also those from `using`, but it cannot have `unique` or `once`.
"""

import logging
import uuid
from datetime import timedelta

from django.db import models, transaction
from django.tasks import task
from django.utils.module_loading import import_string

import zraft

log = logging.getLogger(__name__)


class PendingTask(models.Model):
    id = models.UUIDField(primary_key=True, default=uuid.uuid7)
    path = models.TextField()
    args = models.JSONField()
    kwargs = models.JSONField()
    options = models.JSONField(default=dict)
    run_after = models.DateTimeField(null=True)

    def send(self):
        task = import_string(self.path).using(run_after=self.run_after, **self.options)
        # `once` drops the duplicate if the relay gets here too, or if the process dies before it deletes the row.
        task.using(once=str(self.id), within=timedelta(days=1)).enqueue(*self.args, **self.kwargs)
        self.delete()


def enqueue(task, /, *args, **kwargs):
    if task.unique or task.once:
        raise ValueError(f"{task.module_path} has `unique` or `once`, but the outbox needs its own key")
    options = {name: getattr(task, name) for name in ("backend", "queue_name", "priority", "max_attempts")}
    pending = PendingTask.objects.create(
        path=task.module_path, args=args, kwargs=kwargs, options=options, run_after=task.run_after
    )
    transaction.on_commit(pending.send, robust=True)  # a failure is only logged, and the row stays for the relay


@task
def relay():
    for pending in PendingTask.objects.order_by("id"):
        try:
            pending.send()
        except zraft.Unavailable, zraft.OutcomeUnknown:
            return  # the other rows would time out too
        except Exception:
            log.exception("cannot enqueue %s", pending.path)  # one bad row must not hold up the others
