"""`scan` and `ping`."""

import asyncio
from unittest.mock import patch

import pytest

import zraft
from tests.unit.client.fake_node import FakeNode
from zraft.client import pages
from zraft.protocol.kinds import RequestKind
from zraft.protocol.wire.clients import ResponseStatus
from zraft.txn import between

pytestmark = pytest.mark.slow

ENTRIES = [(b"p/%d" % number, b"old") for number in range(7)]


@pytest.fixture
def client(client, monkeypatch):
    monkeypatch.setattr(pages, "PAGE_ENTRIES", 3)
    client.set_many({**dict(ENTRIES), "p": "", "p0": ""})
    return client


def test_a_scan_reads_one_page_at_a_time_at_one_revision(client):
    revision, scan = client.revision(), client.scan("p/")
    assert next(scan) == ENTRIES[0]
    client.set_many({"p/4": "new", "p/45": "new"})
    client.delete("p/6")
    assert list(scan) == ENTRIES[1:] == list(client.scan(between("p/1", "p0"), revision=revision))
    assert list(client.scan("p/6")) == []
    assert list(client.scan("p/4", keys_only=True)) == [(b"p/4", b""), (b"p/45", b"")]


def test_a_scan_raises_if_its_revision_is_compacted(client):
    scan = client.scan("p/")
    assert [next(scan) for _ in range(3)] == ENTRIES[:3]
    client.compact_history(client.set("other", ""))
    for _ in range(2):  # a retry must not look like the end of the range
        with pytest.raises(zraft.RevisionCompacted):
            next(scan)


def test_large_values_make_pages_shorter(client):
    client.set_many({f"large/{number}": bytes(700_000) for number in range(3)})
    scan = client.scan("large/")
    next(scan)
    client.compact_history(client.set("other", ""))
    with pytest.raises(zraft.RevisionCompacted):
        list(scan)


async def test_an_async_scan(node, client):
    async with zraft.AsyncClient([node.endpoint]) as reader:
        found = []
        async for entry in reader.scan("p/"):
            found.append(entry)
            await reader.delete_prefix("p/")
        assert (found, await reader.ping()) == (ENTRIES, True)


def test_ping_and_scan_need_a_leader_unless_the_scan_is_stale(node, client):
    assert client.ping() is True
    node.intercept = lambda item: None if item[1] == RequestKind.READ_HERE else (ResponseStatus.NOT_LEADER, b"")
    assert list(client.scan("p/", stale=True)) == ENTRIES
    with pytest.raises(zraft.Unavailable, match="^ping: "):
        client.ping(timeout=0.1)
    node.intercept = lambda item: FakeNode.DROP
    with pytest.raises(zraft.Unavailable, match="^scan: "):
        next(client.scan("p/", timeout=0.1))


def without_leader(item):
    return ResponseStatus.NOT_LEADER, b""


@pytest.mark.usefixtures("stall_free_clock")
def test_a_scan_continues_after_a_timeout(node, client):
    scan = client.scan("p/", timeout=0.5)
    found = [next(scan) for _ in range(3)]
    client.delete_prefix("p/")
    with patch.object(node, "intercept", without_leader), pytest.raises(zraft.Unavailable):
        next(scan)
    assert [*found, *scan] == ENTRIES


async def test_an_async_scan_continues_after_it_was_canceled(node, client):
    async with zraft.AsyncClient([node.endpoint]) as reader:
        scan = reader.scan("p/")
        found = [await anext(scan) for _ in range(3)]
        with patch.object(node, "intercept", without_leader), pytest.raises(TimeoutError):
            await asyncio.wait_for(anext(scan), 0.05)
        assert found + [entry async for entry in scan] == ENTRIES
