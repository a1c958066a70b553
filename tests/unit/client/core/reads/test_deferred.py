"""A page is decoded by its caller, after the core has completed the call."""

import asyncio
import threading

import pytest

import zraft
from zraft.client import pages
from zraft.client.adapters import AsyncAdapter, one_step
from zraft.client.core.reads.deferred import MIN_DEFERRED_BYTES
from zraft.protocol.codec import ResultCode, encode_result
from zraft.protocol.kinds import RequestKind
from zraft.protocol.txn_schema import Read
from zraft.protocol.wire.clients import ResponseStatus

VALUE = bytes(MIN_DEFERRED_BYTES)
ROW = b"k", VALUE, 1, 1, 1, 0
MALFORMED = {
    "truncated": encode_result(ResultCode.OK, [ROW], 1, False, 1)[:-9],
    "trailing bytes": encode_result(ResultCode.OK, [ROW], 1, False, 1) + b"\0",
    "short row": encode_result(ResultCode.OK, [ROW[:2]], 1, False, 1),
    "missing fields": encode_result(ResultCode.OK, [ROW]),
    "no rows": encode_result(ResultCode.OK, VALUE, 1, False, 1),
}


def respond_once(node, body):
    responses = [(ResponseStatus.OK, body)]
    node.intercept = lambda item: responses.pop() if responses and item[1] == RequestKind.READ else None


@pytest.fixture
def events(monkeypatch):
    """Gets the thread in which each page is converted."""
    events, convert = [], pages.entries_of
    monkeypatch.setattr(pages, "entries_of", lambda *args: events.append(threading.get_ident()) or convert(*args))
    return events


@pytest.mark.parametrize("stale", [False, True])
async def test_each_task_uses_its_entries_before_the_next_are_built(node, events, stale):
    async def read(prefix):
        events.append(await client.range(prefix, stale=stale))

    async with zraft.AsyncClient(node.endpoint) as client:
        await client.set_many({"a": VALUE, "b": VALUE})
        await asyncio.gather(read("a"), read("b"))
    assert events == [threading.get_ident(), [(b"a", VALUE)], threading.get_ident(), [(b"b", VALUE)]]


async def test_equal_pages_are_decoded_once_and_each_caller_gets_its_own_list(node, events):
    async def take():
        found = await client.range("")
        return found.pop(), found.total, found.revision, type(found)

    async with zraft.AsyncClient(node.endpoint) as client:
        await client.set("k", VALUE)
        assert await asyncio.gather(take(), take(), take()) == [((b"k", VALUE), 1, 1, zraft.Entries)] * 3
        assert len(events) == 1
        assert client._runner._core._responses._deferred.latest is None


async def test_a_namespace_does_not_share_the_entries_of_an_equal_page(node):
    async with zraft.AsyncClient(node.endpoint) as client:
        await client.set("app/k", VALUE)
        found = await asyncio.gather(client.range("app/"), client.namespace("app/").range(""))
    assert found == [[(b"app/k", VALUE)], [(b"k", VALUE)]]


def test_a_blocking_caller_builds_its_entries_in_its_own_thread(node, events):
    with zraft.Client(node.endpoint) as client:
        client.set("app/k", VALUE)
        assert client.namespace("app/").range("") == [(b"k", VALUE)]
    assert events == [threading.get_ident()]


@pytest.mark.parametrize("body", MALFORMED.values(), ids=MALFORMED)
async def test_a_malformed_page_fails_only_its_own_call(node, body):
    async with zraft.AsyncClient(node.endpoint) as client:
        await client.set("k", VALUE)
        respond_once(node, body)
        error, found = await asyncio.gather(client.range(""), client.range("k"), return_exceptions=True)
    assert type(error) is zraft.Unavailable and f"range: {node.endpoint} sent a malformed response" in str(error)
    assert found == [(b"k", VALUE)]


def test_a_malformed_page_fails_a_blocking_call(node):
    with zraft.Client(node.endpoint) as client:
        client.set("k", VALUE)
        respond_once(node, MALFORMED["short row"])
        with pytest.raises(zraft.Unavailable, match="malformed response"):
            client.range("")
        assert client.range("") == [(b"k", VALUE)]


async def test_a_large_rejection_is_not_taken_for_a_result(node):
    async with zraft.AsyncClient(node.endpoint) as client:
        await client.set("k", VALUE)
        respond_once(node, encode_result(ResultCode.BAD_COMMAND, "no" * MIN_DEFERRED_BYTES))
        with pytest.raises(zraft.InvalidRequest, match="nonono"):
            await client.range("")


async def test_a_task_that_is_canceled_after_its_response_does_not_affect_one_with_the_same_page(node, events):
    async def read_and_cancel():
        found = await client.range("")
        second.cancel()
        return found

    async with zraft.AsyncClient(node.endpoint) as client:
        await client.set("k", VALUE)
        first, second = asyncio.create_task(read_and_cancel()), asyncio.create_task(client.range(""))
        await asyncio.wait([first, second])
        assert (first.result(), second.cancelled(), len(events)) == ([(b"k", VALUE)], True, 1)
        assert await client.get("k") == VALUE


async def test_callbacks_and_groups_of_requests_get_decoded_results(node):
    async with zraft.AsyncClient(node.endpoint) as client:
        await client.set("k", VALUE)
        done = asyncio.get_running_loop().create_future()
        request = pages.page_request(Read(b"", None), 0, 1, 0, False)
        AsyncAdapter(client).start(one_step(request), lambda *response: done.set_result(response))
        assert await done == ([(b"k", VALUE)], None)
        assert await AsyncAdapter(client).send([request, request]) == [[(b"k", VALUE)]] * 2
