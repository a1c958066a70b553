"""A transactional outbox for Django's tasks: a task is enqueued if and only if its transaction commits.

Save it as shop/outbox.py, import it in shop/models.py, and run `makemigrations` and `migrate`. Add
`"shop.outbox.relay": "* * * * *"` to the backend's `schedule`. Then call `outbox.enqueue(welcome, user.pk)` in the
transaction. The task runs with the options of its decorator, which must not include `unique`.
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

    def send(self):
        # `once` drops the duplicate if the relay gets here too, or if the process dies before it deletes the row.
        import_string(self.path).using(once=str(self.id), within=timedelta(days=1)).enqueue(*self.args, **self.kwargs)
        self.delete()


def enqueue(task, /, *args, **kwargs):
    pending = PendingTask.objects.create(path=task.module_path, args=args, kwargs=kwargs)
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
