"""Adds jobs in a Django app. Save it as shop/jobs.py, and call `enqueue` from views and signal receivers."""

from django.db import transaction

import zraft
from zraft.recipes import Queue

queue = Queue(zraft.Client(), "emails", max_attempts=20)


def enqueue(username):
    transaction.on_commit(lambda: queue.put(username))  # or the job could run before its row exists
