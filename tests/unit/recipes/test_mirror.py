"""Mirrors apply whole revisions, and are never silently empty or stale."""

import sys
import threading
from concurrent.futures import ThreadPoolExecutor

import pytest
from eventually import eventually
from fake_node import FakeNode

import zraft
from zraft.recipes import AsyncMirror, Mirror, mirror
from zraft.txn import delete, put
from zraft.wire import ReplyStatus, RequestKind


@pytest.fixture(autouse=True)
def _quick_retries(monkeypatch):
    monkeypatch.setattr(mirror, "RETRY_SECONDS", 0.01)


def reject_watches(item):
    return (ReplyStatus.INVALID, b"rejected") if item[1] == RequestKind.WATCH else None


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
        client.forget(client.set("elsewhere", ""))
        node.intercept = lambda item: None
        eventually(lambda: calls)
        assert config.error is None and config.snapshot() == {b"c/new": b"1", b"c/same": b""}
    assert [[change[:2] for change in changes] for changes in calls] == [[(b"c/new", b"1"), (b"c/gone", None)]]
    assert caplog.text.count("is stale") == 1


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
