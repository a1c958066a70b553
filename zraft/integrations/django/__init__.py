"""A Django app with a backend for `django.tasks`, and the command `zraft_worker`.

A task is one job, and its status is that job's state. So a task whose worker was killed stops showing as running when
its claim expires, and nothing needs cleaning up. `records` has what is stored, and `worker` has the rules for retries.

Left out: more than ten levels of priority, arguments for scheduled tasks, and a list of all results.
"""

from zraft.integrations.django.backend import Backend

__all__ = ["Backend"]
