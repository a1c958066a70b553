"""A worker as a Django management command. Save it as shop/management/commands/worker.py.

Run it with `python manage.py worker`, and do not import it from your other code.
"""

import django
from django.apps import apps

if not apps.ready:  # in a child process, which imports this module before it takes a job
    django.setup()

from django.contrib.auth.models import User
from django.core.management.base import BaseCommand
from django.db import close_old_connections
from shop.jobs import queue


def send(job):
    close_old_connections()  # as Django does around each request; otherwise a database restart fails every job
    try:
        User.objects.get(username=job.value.decode()).email_user("Welcome", "Hello!")
    finally:
        close_old_connections()


class Command(BaseCommand):
    def handle(self, *args, **options):
        queue.work(send, isolate=True, concurrency=8, timeout=20, grace=25, handle_signals=True)
