"""Handlers and callbacks may use any syntax of Python. The names in their annotations need not exist."""

import asyncio
import inspect
import subprocess
import sys

import pytest

import zraft
from tests.patience import PATIENT_SECONDS
from tests.unit.client.fake_node import FakeNode, Store
from zraft.recipes import AsyncMirror, Queue

pytestmark = pytest.mark.slow

HANDLERS = """
import dataclasses, functools, inspect, os
from functools import Placeholder, partial
from typing import TYPE_CHECKING
lazy from not_installed import Settings
lazy import not_installed

if TYPE_CHECKING:
    from zraft.recipes import Item

type Result[T = None] = T | Item

def ran():
    os.write(1, b"ran ")

def deferred(job: Item, settings: Settings = None, *, more: not_installed.Thing = None) -> Result:
    ran()

def generic[T: Item = Item, *Ts = *tuple[Item, ...], **P = [Item]](job: T, *rest: *Ts) -> Result[T]:
    ran()

def second(settings: Settings, job: Item, number: int):
    ran()

def wrapped(function):
    return functools.wraps(function)(lambda *arguments: function(*arguments))

@wrapped
def decorated(job: Item):
    ran()

@dataclasses.dataclass
class Service[T = Item]:
    last: Item = None

    def __call__(self, job: Item):
        ran()

    def method(self, job: T) -> Item:
        ran()

ALL = [deferred, generic, partial(second, None, Placeholder, 1), decorated, Service[int](), Service().method]

async def asynchronous[T = Item](job: Item, settings: Settings = None) -> Result[T]:
    ran()

@inspect.markcoroutinefunction
def marked(settings: Settings, job: Item):
    return asynchronous(job)

ASYNC = [asynchronous, partial(marked, None)]
"""

PROGRAM = """
import asyncio, sys, threading, zraft
from functools import Placeholder, partial
from zraft.recipes import AsyncQueue, Election, Lock, Mirror, Partitioner, Queue
lazy from handlers import ALL, ASYNC, deferred

def in_the_script(job: Undefined):
    deferred(job)  # the child resolves this import

def serve[T = Undefined](partition: Undefined, partitioner: Undefined):
    deferred(partition)
    partitioner.stop()

def notify(event: Undefined, changes: Undefined = None):
    event.set()

def work(client):
    queue = Queue(client, "jobs", max_attempts=1)
    for handler, isolate in [*((each, False) for each in ALL), (in_the_script, True), (partial(run_all, ALL), True)]:
        queue.put("")
        queue.work(handler, until_empty=True, isolate=isolate)
    partitioner = Partitioner(client, "shards", 1)
    partitioner.run(partial(serve, Placeholder, partitioner))
    client.transact(deferred)
    Election(client, "leader").run(partial(deferred, None))
    with Mirror(client, "c/", on_change=partial(notify, changed := threading.Event())):
        client.set("c/a", "")
        changed.wait()
    with Lock(client, "lock", on_lost=partial(notify, changed)), client.lease(10, on_lost=partial(notify, changed)):
        pass

def run_all(handlers, job: Undefined):
    for handler in handlers:
        handler(job)

async def work_in_tasks():
    async with zraft.AsyncClient(sys.argv[1], 60) as client:
        queue = AsyncQueue(client, "jobs", max_attempts=1)
        for handler in ASYNC:
            await queue.put("")
            await queue.work(handler, until_empty=True)
            await client.transact(handler)

if __name__ == "__main__":
    with zraft.Client(sys.argv[1], 60) as client:
        work(client)
    asyncio.run(work_in_tasks())
"""


def test_every_kind_of_handler_runs(tmp_path):
    (tmp_path / "handlers.py").write_text(HANDLERS)
    (tmp_path / "worker.py").write_text(PROGRAM)
    with FakeNode(Store()) as node:
        command = [sys.executable, tmp_path / "worker.py", node.endpoint]
        done = subprocess.run(command, capture_output=True, text=True, timeout=2 * PATIENT_SECONDS)
    assert (done.stderr, done.stdout) == ("", "ran " * 20)


def test_a_handler_with_undefined_annotations_is_still_checked(client):
    def handle(job: Item, more: Settings): ...  # noqa: F821

    with pytest.raises(TypeError, match="takes the job: .* 'more'"):
        Queue(client, "jobs").work(handle)


async def test_a_mirror_awaits_a_function_that_is_marked_as_async(node):
    finished = asyncio.get_running_loop().create_future()
    on_change = inspect.markcoroutinefunction(lambda changes: finished)
    async with zraft.AsyncClient([node.endpoint]) as client:
        async with AsyncMirror(client, "c/", on_change=on_change) as mirror:
            assert await mirror.wait_for(await client.set("c/a", ""), PATIENT_SECONDS)
        assert finished.cancelled(), "`close` cancels what the mirror awaits"
