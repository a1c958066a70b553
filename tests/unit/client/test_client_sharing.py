"""Each iterator and handle that a client returns is safe to share between threads or tasks, or raises."""

import asyncio
import sys
import threading
from concurrent.futures import ThreadPoolExecutor
from itertools import count

import pytest

import zraft
from tests.unit.client.fake_node import FakeNode
from zraft.client import attempt, pages
from zraft.local.cluster import eventually
from zraft.protocol.kinds import RequestKind

pytestmark = pytest.mark.slow

ENTRIES = [(b"p/%03d" % number, b"") for number in range(100)]
PAGES = 10
WORKERS = 8


@pytest.fixture
def client(client, node, monkeypatch):
    monkeypatch.setattr(pages, "PAGE_ENTRIES", len(ENTRIES) // PAGES)
    client.set_many(dict(ENTRIES))
    node.items.clear()
    return client


def reads(node):
    return sum(kind in (RequestKind.READ, RequestKind.READ_IN_TERM) for _, kind, _ in node.items)


def in_threads(function):
    with ThreadPoolExecutor(WORKERS) as pool:
        return list(pool.map(lambda _: function(), range(WORKERS)))


def test_threads_that_share_a_scan_get_each_entry_once(client, node):
    scan = client.scan("p/")
    assert sorted(sum(in_threads(lambda: list(scan)), [])) == ENTRIES
    assert reads(node) < 2 * PAGES


def test_a_shared_scan_stays_correct_if_its_callers_stop_taking_turns(client, monkeypatch):
    monkeypatch.setattr(pages.Turn, "wait", lambda *_: client._waiting.sleep(0))
    scan = client.scan("p/")
    assert sorted(sum(in_threads(lambda: list(scan)), [])) == ENTRIES


async def test_tasks_that_share_a_scan_get_each_entry_once(client, node):
    async def work():
        return [entry async for entry in scan]

    async with zraft.AsyncClient([node.endpoint]) as reader:
        scan = reader.scan("p/")
        assert sorted(sum(await asyncio.gather(*(work() for _ in range(WORKERS))), [])) == ENTRIES
    assert reads(node) == PAGES


async def test_a_scan_goes_on_if_the_task_that_reads_its_page_is_canceled(client, node):
    async with zraft.AsyncClient([node.endpoint]) as reader:
        scan = reader.scan("p/")
        first, second = asyncio.ensure_future(anext(scan)), asyncio.ensure_future(anext(scan))
        await asyncio.sleep(0)
        first.cancel()
        assert [await second, *[entry async for entry in scan]] == ENTRIES


def test_every_thread_that_waits_for_a_page_times_out(client, node):
    node.intercept = lambda item: FakeNode.DROP
    scan = client.scan("p/", timeout=0.2)
    errors = in_threads(lambda: pytest.raises(zraft.Unavailable, next, scan))
    assert all(str(error.value).startswith("scan: timed out") for error in errors)


def test_a_second_reader_of_a_watch_is_rejected_until_the_first_has_finished(client):
    watch = client.watch("k")
    with ThreadPoolExecutor(1) as pool:
        try:
            first = pool.submit(watch.next, None)
            eventually("the first thread reads", lambda: bool(watch._read_by))
            for read in (watch.next, watch.next_batch):
                with pytest.raises(zraft.InvalidRequest, match="another thread is reading this watch"):
                    read(0)
            client.set("k", "1")
            assert first.result(10).value == b"1"
            client.set("k", "2")
            assert watch.next(10).value == b"2"
        finally:
            watch.close()


async def test_tasks_that_share_a_watch_get_each_change_once(client, node):
    found = []

    async def work():
        async for change in watch:
            found.append(change.key)
            if len(found) == len(ENTRIES):
                await watch.close()
            await asyncio.sleep(0)

    async with zraft.AsyncClient([node.endpoint]) as reader:
        watch = await reader.watch("p/", prefix=True, since=0)
        await asyncio.wait_for(asyncio.gather(*(work() for _ in range(WORKERS))), 10)
    assert found == [key for key, _ in ENTRIES]


def test_only_one_of_the_threads_that_share_a_lease_revokes_it(client):
    lease, barrier = client.lease(10), threading.Barrier(WORKERS)

    def revoke():
        barrier.wait(10)
        try:
            return lease.revoke()
        except zraft.LeaseNotFound:
            return "gone"

    assert in_threads(revoke).count(None) == 1 and lease.lost


async def test_concurrent_reads_of_a_transaction_see_one_revision(client, node):
    def write_after_the_first_read(item):
        if item[1] == RequestKind.READ and reads(node) == 2:
            with FakeNode(node.store) as other, zraft.Client(other.endpoint) as writer:
                writer.set("p/001", "new")

    async def read_both(t):
        return await asyncio.gather(t.get("p/000"), t.get("p/001"))

    node.intercept = write_after_the_first_read
    async with zraft.AsyncClient([node.endpoint]) as reader:
        assert await reader.transact(read_both) == [b"", b""]
        assert await reader.get("p/001") == b"new"


def transact_with_a_late_read(client, step):
    """Finish a read at this step after the function has returned, as a thread could. Return whether it was reached."""
    attempts, steps = [], count()

    def function(t):
        t.set("p/000", t.get("p/000") + t.get("p/001") + b"x")
        attempts.append(t)

    def trace(frame, event, argument):
        if frame.f_code.co_filename != attempt.__file__:
            return None
        if attempts and next(steps) == step:
            attempts[0].get("p/002")
        return trace

    previous = sys.gettrace()
    sys.settrace(trace)
    try:
        client.transact(function)
    finally:
        sys.settrace(previous)
    return next(steps) > step


def test_a_transaction_commits_although_a_thread_is_still_reading(client):
    last = next(step for step in count() if not transact_with_a_late_read(client, step))
    assert last > 10 and client.get("p/000") == b"x" * (last + 1)
