"""The data of a failed job is freed without the garbage collector, which runs by the number of objects, not by size."""

import asyncio
import gc
import logging
import threading
import traceback

import pytest

import zraft
from tests.unit.recipes.queue import children
from tests.unit.recipes.queue.children import dead_letters, eventually, filled
from tests.unit.recipes.queue.heavy_jobs import Document, documents, handle, wrapped
from tests.unit.recipes.virtual_node import in_virtual_time
from zraft.recipes import AsyncQueue
from zraft.recipes.queue.delivery import Delivery
from zraft.recipes.queue.work import log

pytestmark = pytest.mark.slow
store = children.store


@pytest.fixture(autouse=True)
def without_collector(monkeypatch):
    monkeypatch.setattr(log, "disabled", True)  # pytest keeps the records
    documents.clear()
    gc.disable()
    yield
    gc.enable()


@pytest.mark.parametrize("isolate", [False, True])
def test_in_a_thread_and_on_both_sides_of_a_child(client, monkeypatch, isolate):
    async def acknowledge(self):
        self.document = Document()
        raise zraft.Unavailable("no leader")

    monkeypatch.setattr(Delivery, "acknowledge", acknowledge)
    monkeypatch.setattr("zraft.recipes.queue.isolation.replacement.Budget.allows_restart", False)
    queue = filled(client, "plain", "wrapped", "group", "unacknowledged", "count")
    queue.work(handle, isolate=isolate, until_empty=True)
    eventually(lambda: not documents)
    monkeypatch.undo()
    assert dead_letters(queue)["count"] == "ValueError: 0 left"


def test_after_a_timeout_in_a_thread(client):
    has_failed = threading.Event()

    def hang(job):
        document = Document()
        eventually(lambda: job.lost)
        has_failed.set()
        wrapped(job, document)

    filled(client, "").work(hang, timeout=0.05, until_empty=True)
    eventually(lambda: has_failed.is_set() and not documents)


def test_after_an_exception_that_ends_the_work(client):
    with pytest.raises(SystemExit):
        filled(client, "fatal").work(handle)
    eventually(lambda: not documents)


@pytest.mark.parametrize("case", ["plain", "wrapped", "group", "timeout", "canceled"])
@in_virtual_time
async def test_in_a_task(node, case):
    async def handle_async(job):
        _document = Document()
        await asyncio.sleep(10 if case == "timeout" else 0)
        if case == "canceled":  # the worker gets both the exception and the cancellation
            asyncio.current_task().cancel()
            raise ValueError
        handle(job)

    queue = AsyncQueue(node.client, "jobs", max_attempts=1)
    await queue.put(case)
    await queue.work(handle_async, timeout=1, until_empty=True)
    assert await queue.dead_letters.size() == 1 and not documents


def test_a_tracker_that_keeps_the_record_still_sees_the_variables(client, caplog):
    log.disabled = False
    filled(client, "plain").work(handle, until_empty=True)
    (record,) = (each for each in caplog.records if each.levelno == logging.ERROR)
    *_, (frame, _) = traceback.walk_tb(record.exc_info[2])
    assert frame.f_locals["document"] in documents
