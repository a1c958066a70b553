"""`manage.py zraft_worker`."""

import os
import socket
import threading
from argparse import ArgumentParser
from typing import Any

from django.core.management.base import BaseCommand, CommandError
from django.tasks import DEFAULT_TASK_BACKEND_ALIAS, task_backends
from django.tasks.exceptions import InvalidTaskBackend

import zraft
from zraft.integrations.django.backend import Backend
from zraft.integrations.django.schedule import Entry, run_schedule
from zraft.integrations.django.worker import Handler
from zraft.recipes import QueueGroup


class Command(BaseCommand):
    help = "Runs the tasks of a zraft backend in child processes, and enqueues those of its schedule."

    def add_arguments(self, parser: ArgumentParser) -> None:
        add = parser.add_argument
        add("--backend", default=DEFAULT_TASK_BACKEND_ALIAS, help="The alias in TASKS. Default: %(default)s.")
        add("--queue-name", default="*", help="The queues to serve, with commas. Default: all in QUEUES.")
        add("--concurrency", type=int, default=1, help="The number of child processes. Default: %(default)s.")
        add("--timeout", type=float, help="Kill an attempt after this many seconds. Default: no limit.")
        add("--grace", type=float, default=20, help="Seconds for running tasks after a stop. Default: %(default)s.")
        add("--batch", action="store_true", help="Exit when no task is left, even a deferred one. Skip the schedule.")

    def handle(self, *, backend: str, queue_name: str, batch: bool, verbosity: int, **options: Any) -> None:
        chosen = _backend(backend)
        names = _queue_names(chosen, queue_name)
        handler = Handler(backend, f"{socket.gethostname()}:{os.getpid()}", verbosity)
        entries = [] if batch else [Entry(backend, *each) for each in chosen.option("schedule").items()]
        stopped = threading.Event()
        # A daemon, so that an outage does not delay the exit. Another worker enqueues what this one leaves.
        threading.Thread(target=run_schedule, args=(entries, stopped), name="zraft-schedule", daemon=True).start()
        try:
            QueueGroup(map(chosen.queue, names)).work(
                handler,
                concurrency=options["concurrency"],
                timeout=options["timeout"],
                grace=options["grace"],
                until_empty=batch,
                keep_results=chosen.option("keep_results"),
                isolate=True,
                handle_signals=True,
            )
        except zraft.ZraftError as error:
            raise CommandError(error) from error
        finally:
            stopped.set()


def _backend(alias: str) -> Backend:
    try:
        backend = task_backends[alias]
    except InvalidTaskBackend as error:
        raise CommandError(error) from error
    if not isinstance(backend, Backend):
        raise CommandError(f"TASKS[{alias!r}] is not zraft.integrations.django.Backend: choose another --backend.")
    return backend


def _queue_names(backend: Backend, given: str) -> list[str]:
    names = sorted(backend.queues if given == "*" else set(given.split(",")))
    if not names:
        raise CommandError(f"TASKS[{backend.alias!r}] allows any queue: name them with --queue-name.")
    for name in names:
        if not backend.has_queue(name):
            raise CommandError(f"TASKS[{backend.alias!r}] has no queue {name!r}: see its QUEUES.")
    return names
