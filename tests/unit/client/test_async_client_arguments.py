"""Each argument of the async `transact`, `scan` and `watch` has its effect.

These methods are not plain copies of the blocking ones, so `test_client_public_methods.py` cannot compare them.
"""

import asyncio
from types import SimpleNamespace

import pytest

import zraft
from tests.patience import PATIENT_SECONDS
from tests.unit.client.fake_node import FakeNode
from zraft.protocol.kinds import RequestKind
from zraft.protocol.wire.clients import ResponseStatus
from zraft.txn import key

pytestmark = pytest.mark.slow


async def write(transaction):
    transaction.set("a", "new")
    return "result"


async def test_transact_writes_only_while_its_fence_holds(node):
    async with zraft.AsyncClient([node.endpoint]) as client:
        fence = SimpleNamespace(held=key("lock").create_revision == await client.set("lock", ""))
        assert await client.transact(write, fence=fence) == "result"
        assert await client.delete("a", expected="new")
        await client.delete("lock")
        with pytest.raises(zraft.LockLost):
            await client.transact(write, fence=fence)
        assert await client.get("a") is None


async def scanned(client, **options):
    return [(entry.key, entry.value) async for entry in client.scan("p/", **options)]


async def test_scan_reads_the_prefix_at_a_revision_or_without_values(node):
    async with zraft.AsyncClient([node.endpoint]) as client:
        await client.set("other", "")
        revision = await client.set("p/1", "old")
        await client.set("p/1", "new")
        assert await scanned(client) == [(b"p/1", b"new")]
        assert await scanned(client, revision=revision) == [(b"p/1", b"old")]
        assert await scanned(client, keys_only=True) == [(b"p/1", b"")]


async def test_scan_needs_a_leader_unless_it_is_stale(node):
    async with zraft.AsyncClient([node.endpoint]) as client:
        await client.set("p/1", "v")
        node.intercept = lambda item: None if item[1] == RequestKind.READ_HERE else (ResponseStatus.NOT_LEADER, b"")
        assert await scanned(client, stale=True) == [(b"p/1", b"v")]
        with pytest.raises(zraft.Unavailable):
            await scanned(client, timeout=0.05)
        node.intercept = lambda item: None


@pytest.mark.parametrize(
    ("options", "expected"),
    [
        ({}, [(b"k", b"2", None), (b"k", None, None), (b"k", b"3", None)]),
        ({"prefix": True}, [(b"k", b"2", None), (b"k/child", b"c", None), (b"k", None, None)]),
        ({"previous": True}, [(b"k", b"2", b"1"), (b"k", None, b"2")]),
        ({"keys_only": True}, [(b"k", b"", None), (b"k", None, None)]),
        ({"puts": False}, [(b"k", None, None)]),
        ({"deletes": False}, [(b"k", b"2", None), (b"k", b"3", None)]),
    ],
    ids=["since", "prefix", "previous", "keys_only", "puts", "deletes"],
)
async def test_watch_reports_the_selected_changes(node, options, expected):
    async with zraft.AsyncClient([node.endpoint]) as client:
        since = await client.set("k", "1")
        await client.set("k", "2")
        await client.set("k/child", "c")
        await client.delete("k")
        await client.set("k", "3")
        async with await client.watch("k", since=since, **options) as watch:
            changes = [await asyncio.wait_for(anext(watch), PATIENT_SECONDS) for _ in expected]
    assert [(each.key, each.value, each.previous and each.previous.value) for each in changes] == expected


CALLS = {
    "transact": lambda client, timeout: client.transact(write, timeout=timeout),
    "scan": lambda client, timeout: scanned(client, timeout=timeout),
    "watch": lambda client, timeout: client.watch("k", timeout=timeout),
}


@pytest.mark.parametrize("name", CALLS)
async def test_the_timeout_overrides_that_of_the_client(node, name):
    node.intercept = lambda item: FakeNode.DROP
    async with zraft.AsyncClient([node.endpoint], timeout=2 * PATIENT_SECONDS) as client:
        with pytest.raises(zraft.Unavailable):
            await asyncio.wait_for(CALLS[name](client, 0.05), PATIENT_SECONDS)
        node.intercept = lambda item: None
