"""A Django project in this process, whose backend uses a fake node. Its time passes only in `advance`."""

from contextlib import ExitStack
from importlib import import_module

import django
import pytest
from django.conf import settings
from django.tasks import signals, task_backends
from django.test import override_settings

import zraft
from tests.patience import PATIENT_SECONDS
from tests.unit.client.fake_node import FakeNode
from zraft.integrations import connection
from zraft.integrations.django.worker import Handler

APP = "zraft.integrations.django"


def tasks_setting(backend="Backend", queues=("default", "mail"), **options):
    return {"default": {"BACKEND": f"{APP}.{backend}", "QUEUES": queues, "OPTIONS": {"ttl": 3600, **options}}}


class Site:
    def __init__(self, node, client, stack):
        self.node, self.client, self._stack = node, client, stack
        self.change(TASKS=tasks_setting())
        self.tasks = import_module("tests.unit.integrations.django.tasks")
        self.calls = self.tasks.calls
        self.calls.clear()
        self.signals = []
        for name in ("enqueued", "started", "finished"):
            self._record(name)

    def _record(self, name):
        def record(task_result, **_):
            self.signals.append(f"{name} {task_result.status}")

        signal = getattr(signals, f"task_{name}")
        signal.connect(record, weak=False)
        self._stack.callback(signal.disconnect, record)

    def change(self, **changes):
        self._stack.enter_context(override_settings(**changes))

    @property
    def backend(self):
        return task_backends["default"]

    @property
    def queue(self):
        return self.backend.queue("default")

    def advance(self, seconds):
        self.node.store.time_ms += round(1000 * seconds)
        self.client.delete("tick")  # leases expire when an entry is applied

    def work(self):
        """Run the tasks that are due, in a thread."""
        queue, handler = self.queue, Handler("default", "worker", 1)

        def handle(job):
            try:
                return handler(job)
            finally:
                if not queue.counts().waiting:
                    queue.stop()

        if queue.counts().waiting:
            queue.work(handle, grace=PATIENT_SECONDS, keep_results=self.backend.option("keep_results"))

    def histories(self):
        return [entry.key for entry in self.client.range("django/") if b"/.history/" in entry.key]


@pytest.fixture
def site(monkeypatch):
    if not settings.configured:
        settings.configure(INSTALLED_APPS=[APP], LOGGING_CONFIG=None)
        django.setup()
    with ExitStack() as stack:
        node = stack.enter_context(FakeNode())
        client = stack.enter_context(zraft.Client([node.endpoint], timeout=PATIENT_SECONDS))
        monkeypatch.setattr(connection, "_client", lambda *_: client)
        yield Site(node, client, stack)
