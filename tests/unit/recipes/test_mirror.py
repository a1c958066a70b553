"""Mirrors apply whole revisions, and are never silently empty or stale."""

import asyncio
import copy
import gc
import pickle
import sys
import threading
import weakref
from collections import ChainMap
from concurrent.futures import ThreadPoolExecutor
from contextlib import suppress
from functools import partial
from itertools import repeat
from unittest.mock import AsyncMock, Mock

import pytest

import zraft
from tests.unit.client.fake_node import FakeNode
from tests.unit.client.forking import in_forked_child
from tests.unit.eventually import eventually
from tests.unit.recipes.virtual_node import in_virtual_time
from zraft.client import pages
from zraft.protocol.kinds import RequestKind
from zraft.protocol.wire.clients import ResponseStatus
from zraft.recipes import AsyncMirror, Mirror, mirror
from zraft.recipes.waiting import Deadline
from zraft.txn import delete, put

pytestmark = pytest.mark.slow


@pytest.fixture(autouse=True)
def _quick_retries(monkeypatch):
    monkeypatch.setattr(mirror, "RETRY_SECONDS", 0.01)


def reject_watches(item):
    return (ResponseStatus.INVALID, b"rejected") if item[1] == RequestKind.WATCH else None


def test_readers_see_whole_revisions_at_every_line_of_the_update(client):
    client.set_many({"c/a": "0", "c/b": "0"})
    mirrors, seen = [], set()

    def trace(frame, event, argument):
        seen.update(tuple(config.items()) for config in mirrors)
        return trace if frame.f_code.co_filename == mirror.__file__ else None

    threading.settrace(trace)
    try:
        with Mirror(client, "c/") as config:
            mirrors.append(config)
            client.txn([], [put("c/a", "1"), delete("c/b"), put("c/c", "1")])
            eventually(lambda: "c/c" in config)
    finally:
        threading.settrace(sys.gettrace())
    assert seen == {((b"c/a", b"0"), (b"c/b", b"0")), ((b"c/a", b"1"), (b"c/c", b"1"))}


def test_on_change_gets_each_revision_and_may_fail(client, caplog):
    client.set("c/old", "")
    calls = []

    def on_change(changes):
        calls.append(([change.key for change in changes], config.revision, len(config)))
        config.wait_for(config.revision + 1)

    with Mirror(client, "c/", on_change=on_change) as config:
        first = client.txn([], [put("c/a", ""), put("c/b", "")]).revision
        client.delete("c/old")
        eventually(lambda: len(calls) == 2)
    assert calls == [([b"c/a", b"c/b"], first, 3), ([b"c/old"], first + 1, 2)]
    assert "cannot advance until on_change returns" in caplog.text


def test_a_rejected_mirror_raises_and_reports_the_difference_when_it_recovers(node, client, caplog):
    client.set_many({"c/same": "", "c/gone": ""})
    calls = []
    with Mirror(client, "c/", on_change=calls.append) as config:
        node.intercept = reject_watches
        eventually(lambda: config.error)
        with pytest.raises(zraft.InvalidRequest, match="is stale: .*rejected"):
            config.get("c/same")
        client.delete("c/gone")
        client.set("c/new", "1")
        client.compact_history(client.set("elsewhere", ""))
        node.intercept = lambda item: None
        eventually(lambda: calls)
        assert config.error is None and config.snapshot() == {b"c/new": b"1", b"c/same": b""}
    assert [[change[:2] for change in changes] for changes in calls] == [[(b"c/new", b"1"), (b"c/gone", None)]]
    assert caplog.text.count("is stale") == 1


def test_after_a_rejection_neither_an_outage_nor_close_makes_the_values_readable_again(node, client, monkeypatch):
    client.set("c/a", "1")
    errors = [zraft.PermissionDenied("revoked"), zraft.Unavailable("silent"), zraft.Unavailable("silent")]

    async def fail(self, watch):
        raise errors.pop(0) if errors else zraft.Unavailable("silent")

    monkeypatch.setattr(mirror, "RETRY_SECONDS", 0.01)
    monkeypatch.setattr(Mirror, "_apply_next", fail)
    with Mirror(client, "c/") as config:
        eventually(lambda: not errors)
        with pytest.raises(zraft.PermissionDenied, match="is stale: revoked"):
            config.get("c/a")
    with pytest.raises(zraft.PermissionDenied, match="is stale: revoked"):
        config.get("c/a")


def test_an_outage_is_reported_and_leaves_the_values_readable(node, client, monkeypatch, caplog):
    monkeypatch.setattr(mirror, "SILENCE_SECONDS", 0.1)
    client.set("c/a", "1")
    with Mirror(client, "c/") as config:
        node.intercept = lambda item: FakeNode.DROP
        eventually(lambda: isinstance(config.error, zraft.Unavailable))
        assert config["c/a"] == b"1" and "is stale" in caplog.text


def test_wait_for_does_not_depend_on_a_change_under_the_prefix(node, client):
    node.intercept = lambda item: FakeNode.DROP if item[1] == RequestKind.WATCH else None
    with ThreadPoolExecutor() as pool, Mirror(client, "c/") as config:
        revision = client.set("elsewhere", "")
        assert config.wait_for(revision, 10) and config.revision == revision
        waiter = pool.submit(config.wait_for, revision + 1)
        assert not config.wait_for(revision + 1, 0.05)
        client.close()
        assert isinstance(waiter.exception(10), zraft.Closed) and isinstance(config.error, zraft.Closed)


async def test_an_async_mirror_raises_until_started_and_can_be_entered_again(node):
    seen = []

    async def on_change(changes):
        seen.extend(change.value for change in changes)

    async with zraft.AsyncClient([node.endpoint]) as client:
        config = AsyncMirror(client, "c/", on_change=on_change)
        for read in (len, list, dict, lambda each: each.get("c/a"), lambda each: "c/a" in each):
            with pytest.raises(zraft.InvalidRequest, match="not started"):
                read(config)
        await config.start()
        for value in (b"1", b"2"):
            async with config:
                assert await config.wait_for(await client.set("c/a", value), 10)
                assert config["c/a"] == value and config.error is None
    assert seen == [b"1", b"2"]


def compact(client):
    """Discard the history. That takes two writes, because a watch can still replay the oldest retained revision."""
    client.set("elsewhere", "")
    client.compact_history(client.set("elsewhere", ""))


@pytest.fixture
def between_pages(monkeypatch):
    """Read one key per page, and call the next of the given functions before each second page."""

    def install(actions):
        actions, page = iter(actions), pages.page_request

        def interrupted(read, revision, max_bytes, found, *others):
            if found == 1 and revision:
                next(actions, lambda: None)()
            return page(read, revision, max_bytes, found, *others)

        monkeypatch.setattr(pages, "PAGE_ENTRIES", 1)
        monkeypatch.setattr(pages, "page_request", interrupted)

    return install


@pytest.mark.parametrize("deletes", [False, True])
def test_a_load_never_mixes_revisions(client, other, between_pages, monkeypatch, deletes):
    def write(value):
        other.txn([], [delete(key) if deletes else put(key, str(value)) for key in ("c/a", "c/b")])
        compact(other)

    client.set_many({"c/a": "", "c/b": ""})
    between_pages(partial(write, value) for value in range(4))
    monkeypatch.setattr(Mirror, "_apply_next", AsyncMock(side_effect=zraft.Closed("keep the result of the load")))
    (config := Mirror(client, "c/")).close()
    assert config.get("c/a") == config.get("c/b") == other.get("c/a", revision=config.revision)


def test_a_load_that_is_always_compacted_times_out(node, other, between_pages):
    other.set_many({"c/a": "", "c/b": ""})
    between_pages(repeat(partial(compact, other)))
    with zraft.Client([node.endpoint], timeout=0.5) as client, pytest.raises(zraft.Unavailable):
        Mirror(client, "c/")


def test_a_key_without_the_prefix_is_absent_but_has_no_default(client):
    client.set("c/a", "1")
    with Mirror(client, "c/") as config:
        for mapping in (config, config.snapshot()):
            assert (mapping["c/a"], mapping.get("c/a"), mapping.get("c/b", 7)) == (b"1", b"1", 7)
            assert "c/a" in mapping and b"c/b" not in mapping
            assert "a" not in mapping and ChainMap(mapping, {"a": b"2"})["a"] == b"2"
            for lookup in (mapping.get, config.get_text, config.get_json):
                with pytest.raises(zraft.InvalidRequest, match="'c/' can never have the key 'a'"):
                    lookup("a")


def test_a_mirror_that_has_outlived_its_client_does_not_serve_old_values(client):
    client.set("c/a", "1")
    with Mirror(client, "c/") as config:
        client.close()
        eventually(lambda: config.error is not None)
        with pytest.raises(zraft.Closed, match="client"):
            config.get("c/a")
    assert config["c/a"] == b"1"


def test_an_async_mirror_that_has_outlived_its_event_loop_does_not_serve_old_values(node):
    async def start():
        async with zraft.AsyncClient([node.endpoint]) as client:
            return await AsyncMirror(client, "c/").start()

    with pytest.raises(zraft.Closed, match="event loop"):
        asyncio.run(start()).get("c/a")


def test_closing_the_client_frees_its_mirrors(client):
    config = weakref.ref(Mirror(client, "c/"))
    client.close()
    eventually(lambda: (gc.collect(), config())[1] is None)


async def test_a_mirror_closed_during_its_load_is_not_silently_empty(node, other):
    other.set("c/a", "1")
    async with zraft.AsyncClient([node.endpoint]) as client:
        config = AsyncMirror(client, "c/")
        started, _ = await asyncio.gather(config.start(), config.close(), return_exceptions=True)
        assert isinstance(started, zraft.Closed)
        with pytest.raises(zraft.InvalidRequest, match="not started"):
            config.get("c/a")


async def test_close_cancels_a_blocked_callback(node):
    async with zraft.AsyncClient([node.endpoint]) as client:
        config = await AsyncMirror(client, "c/", on_change=lambda _: asyncio.Event().wait()).start()
        assert await config.wait_for(await client.set("c/a", ""), 10)
        await asyncio.wait_for(config.close(), 5)


async def test_a_callback_that_awaits_a_cancelled_task_does_not_stop_the_mirror(node, caplog):
    async def restart_worker(changes):
        worker = asyncio.create_task(asyncio.Event().wait())
        worker.cancel()
        await worker

    async with zraft.AsyncClient([node.endpoint]) as client:
        async with AsyncMirror(client, "c/", on_change=restart_worker) as config:
            for value in "12":
                assert await config.wait_for(await client.set("c/a", value), 10)
        assert "on_change failed" in caplog.text


async def test_nor_does_it_after_a_task_group_has_failed(node):
    async def fail():
        raise ValueError

    async def on_change(changes):
        if changes[0].value == b"1":
            async with asyncio.TaskGroup() as group:
                group.create_task(fail())
        raise asyncio.CancelledError

    async with zraft.AsyncClient([node.endpoint]) as client, AsyncMirror(client, "c/", on_change=on_change) as config:
        for value in "123":
            assert await config.wait_for(await client.set("c/a", value), 10)


async def test_the_shutdown_of_the_loop_ends_a_mirror_in_its_callback(node, caplog):
    async with zraft.AsyncClient([node.endpoint]) as client:
        await client.revision()
        before = asyncio.all_tasks()
        config = await AsyncMirror(client, "c/", on_change=lambda _: asyncio.Event().wait()).start()
        assert await config.wait_for(await client.set("c/a", ""), 10)
        tasks = asyncio.all_tasks() - before
        for task in tasks:  # as `asyncio.run` does
            task.cancel()
        _, pending = await asyncio.wait(tasks, timeout=5)
        assert not pending and isinstance(config.error, zraft.Closed) and "on_change failed" not in caplog.text


@pytest.fixture
def short_patience(monkeypatch):
    """Callbacks count as hung after 0.1 s. The silence of the cluster keeps its limit."""
    monkeypatch.setattr(
        mirror, "Deadline", lambda seconds: Deadline(0.1 if seconds == mirror.SILENCE_SECONDS else seconds)
    )


def test_a_hung_callback_is_an_error_until_it_returns(client, short_patience):
    may_return = threading.Event()
    with Mirror(client, "c/", on_change=lambda _: may_return.wait(30)) as config:
        assert config.wait_for(client.set("c/a", "1"), 10)
        revision = client.set("c/a", "2")
        eventually(lambda: isinstance(config.error, zraft.Unavailable))
        assert "on_change" in str(config.error) and config["c/a"] == b"1"
        may_return.set()
        assert config.wait_for(revision, 10)
        eventually(lambda: config.error is None)


def test_a_forked_process_does_not_inherit_a_hung_callback(client, short_patience):
    may_return = threading.Event()
    with Mirror(client, "c/", on_change=lambda _: may_return.wait(30)) as config:
        client.set("c/a", "1")
        eventually(lambda: config.error is not None)
        try:
            in_forked_child(lambda: eventually(lambda: config.error is None))
        finally:
            may_return.set()


@pytest.mark.parametrize("hangs", [False, True])
def test_close_waits_for_a_callback_unless_it_hangs(client, caplog, request, hangs):
    if hangs:
        request.getfixturevalue("short_patience")
    entered, may_return, returned = threading.Event(), threading.Event(), []

    def on_change(changes):
        entered.set()
        returned.append(may_return.wait(30 if hangs else 0.2))

    with Mirror(client, "c/", on_change=on_change) as config:
        client.set("c/a", "1")
        assert entered.wait(10)
    assert (not returned, "has not returned" in caplog.text) == (hangs, hangs)
    assert isinstance(config.error, zraft.Closed)
    may_return.set()
    config._thread.join()


@in_virtual_time
async def test_an_async_callback_that_ignores_cancellation_is_reported_and_left_behind(node, caplog):
    may_return = asyncio.Event()

    async def on_change(changes):
        while not may_return.is_set():
            with suppress(asyncio.CancelledError):
                await may_return.wait()

    config = await AsyncMirror(node.client, "c/", on_change=on_change).start()
    assert await config.wait_for(await node.client.set("c/a", "1"))
    await asyncio.sleep(11.9)
    assert config.error is None
    await asyncio.sleep(0.2)
    assert isinstance(config.error, zraft.Unavailable)
    await config.close()
    assert isinstance(config.error, zraft.Closed) and "has not returned" in caplog.text
    with pytest.raises(zraft.Closed, match="on_change"):
        await config.start()
    may_return.set()
    await node.client.set("c/a", "2")
    async with config:
        assert (config["c/a"], config.error) == (b"2", None)


@pytest.mark.parametrize("error", [SystemExit, asyncio.CancelledError])
def test_a_callback_that_raises_a_base_exception_does_not_stop_the_mirror(client, caplog, error):
    with Mirror(client, "c/", on_change=Mock(side_effect=error)) as config:
        for value in "12":
            assert config.wait_for(client.set("c/a", value), 10)
    assert "on_change failed" in caplog.text


def test_a_snapshot_is_read_only_and_its_copies_and_views_accept_text(client):
    client.set("c/a", "1")
    with Mirror(client, "c/") as config:
        snapshot = config.snapshot()
        config.wait_for(client.set("c/a", "2"), 10)
    for each in (snapshot, copy.copy(snapshot), copy.deepcopy(snapshot), pickle.loads(pickle.dumps(snapshot))):
        assert each == {b"c/a": b"1"} and each.get("c/a") == b"1"
        assert {"c/a"} <= each.keys() and ("c/a", b"1") in each.items()
    with pytest.raises(TypeError):
        snapshot["c/a"] = b"3"
    with pytest.raises(TypeError):
        {"c/a": b"0"} | snapshot
