"""Threads that share a client or a recipe neither disturb each other's lookups nor see each other's context."""

import gc
import subprocess
import sys
import weakref
from contextlib import contextmanager
from contextvars import Context, ContextVar
from queue import SimpleQueue
from unittest.mock import Mock

import pytest

from tests.patience import PATIENT_SECONDS
from tests.unit.recipes.journal import Journal
from zraft.recipes import Lock, Mirror, Queue, Replicated, Semaphore
from zraft.recipes.replicated import api

pytestmark = pytest.mark.slow

tenant = ContextVar("tenant", default=None)


class Tenant:
    """Unlike a string, it can be weakly referenced."""


class Shifting(list):
    """Without the GIL, `in` misses an item if another thread removes an earlier one during the search."""

    def __contains__(self, item):
        return False


def test_a_holder_releases_its_permit_while_others_leave(client):
    semaphore = Semaphore(client, "permits", 2)
    semaphore._tickets._queue = Shifting()
    with semaphore:
        assert client.range("permits/", limit=0).total == 1
    assert client.range("permits/", limit=0).total == 0


@contextmanager
def growing(weak_dict):
    """Add a key whenever `weakref` yields an item, as another thread could."""
    added = []

    def add(frame, event, result):
        if event == "return" and frame.f_code.co_name in ("keys", "items") and len(added) < 3:
            added.append(Mock())
            weak_dict[added[-1]] = added[-1]

    previous = sys.getprofile()
    sys.setprofile(add)
    try:
        yield
    finally:
        sys.setprofile(previous)
        for key in added:
            del weak_dict[key]


def test_a_queue_closes_while_another_thread_gets_a_lease(client):
    queue = Queue(client, "jobs")
    queue.put("a")
    job = queue.take()
    (claimer,) = queue._intake._claimers.values()
    with growing(claimer._uses):
        queue.close()
    assert job.lost


def test_checksums_are_stored_at_exit_while_another_thread_opens_a_replica(client, monkeypatch):
    stored = []

    async def store_checksum():
        stored.append(True)

    with Replicated(client, "j", Journal) as journal, monkeypatch.context() as patch:
        patch.setattr(journal._engine, "store_checksum", store_checksum)
        with growing(api._open_engines):
            api._store_states()
    assert stored == [True]


def test_checksums_are_stored_at_exit_while_another_thread_closes_a_replica(client, monkeypatch):
    stored = []

    async def close_the_second():
        second.close()

    async def store_checksum():
        stored.append(True)

    first, second, third = (Replicated(client, name, Journal) for name in "abc")
    with first, second, third, monkeypatch.context() as patch:
        patch.setattr(first._engine, "store_checksum", close_the_second)
        patch.setattr(third._engine, "store_checksum", store_checksum)
        api._store_states()
    assert stored == [True]


@pytest.mark.parametrize(
    "start",
    [lambda client: client, lambda client: Mirror(client, "m/"), lambda client: Replicated(client, "j", Journal)],
    ids=["client", "mirror", "replicated"],
)
def test_a_shared_thread_does_not_keep_the_context_of_the_caller_that_started_it(client, start):
    def first_request():
        tenant.set(Tenant())
        client.get("k")
        return start(client), weakref.ref(tenant.get())

    started, first = Context().run(first_request)
    with started:
        gc.collect()
        assert first() is None


FIRST_REQUEST = """
import contextvars, gc, sys, weakref, zraft

class Tenant: ...

def first_request():
    tenant = Tenant()
    contextvars.ContextVar("tenant").set(tenant)
    client.get("k")
    return weakref.ref(tenant)

with zraft.Client(sys.argv[1:]) as client:
    first = contextvars.Context().run(first_request)
    gc.collect()
    print(first())
"""


def test_a_shared_thread_keeps_no_context_if_an_option_makes_threads_inherit_it(node):
    command = [sys.executable, "-X", "thread_inherit_context=1", "-c", FIRST_REQUEST, node.endpoint]
    done = subprocess.run(command, capture_output=True, text=True, timeout=PATIENT_SECONDS)
    assert done.stdout == "None\n", done.stderr


def test_on_lost_does_not_see_the_context_of_another_caller(client):
    seen = SimpleQueue()
    Context().run(lambda: (tenant.set("alice"), client.get("k")))
    with Lock(client, "report", ttl=1, on_lost=lambda: seen.put(tenant.get())) as lock:
        client.delete(lock.key)
        assert seen.get(timeout=PATIENT_SECONDS) is None
