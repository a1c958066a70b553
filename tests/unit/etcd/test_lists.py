"""Concurrent range reads of several pages: their order, their memory, and the requests beside them."""

import asyncio
import itertools
import weakref
from unittest.mock import Mock

import pytest

from tests.unit.etcd.memory_client import call, with_api
from tests.unit.etcd.password_rig import OK, with_rig
from zraft.client import pages
from zraft.errors import Unavailable
from zraft.etcd import lists, load, reader
from zraft.etcd.errors import EtcdError
from zraft.etcd.rows import Rows
from zraft.etcd.rpc_pb2 import RangeRequest
from zraft.etcd.transport import web

KEYS, VALUE_BYTES, PAGE_KEYS = 20, 1000, 2
ENTRY_BYTES = VALUE_BYTES + 300


@pytest.fixture(autouse=True)
def small_pages(monkeypatch):
    monkeypatch.setattr(pages, "PAGE_ENTRIES", PAGE_KEYS)
    monkeypatch.setattr(reader, "SHORT_LIST_BYTES", 5 * ENTRY_BYTES)


class Link:
    """Counts the entries that `client` reads. While `is_open` is clear, it holds back those from the key k10 on."""

    def __init__(self, client, api):
        self.queue = api._load.long_lists.order
        self.entries = self.stalled = self.most_bytes = 0
        self.is_open = asyncio.Event()
        self._execute, client._execute = client._execute, self.answer

    async def answer(self, step, *_):
        response = await self._execute(step)
        if isinstance(response, Rows) and response:
            self.entries += len(response)
            self.most_bytes = max(self.most_bytes, self.queue.held_bytes)
            if response[0][0] >= b"k10":
                self.stalled += 1
                await self.is_open.wait()
        return response


async def filled(client, api):
    await api.health_error()
    for number in range(KEYS):
        await client.set(b"k%02d" % number, bytes(VALUE_BYTES))
    return Link(client, api)


def start_list(api, **fields):
    return call(api, "kv/range", key=b"k", range_end=b"l", **fields)


async def until(condition):
    while not condition():
        await asyncio.sleep(0)


async def assert_complete(tasks):
    assert {len(response.kvs) for response in await asyncio.gather(*tasks)} == {KEYS}


@with_api
async def test_each_list_is_read_once_and_short_reads_overtake_them(client, api):
    link = await filled(client, api)
    tasks = [start_list(api) for _ in range(10)]
    await until(lambda: link.stalled >= lists.MAX_READING)
    for limit in (1, 4):
        assert len((await start_list(api, limit=limit)).kvs) == limit
    assert link.stalled == lists.MAX_READING
    link.is_open.set()
    await assert_complete(tasks)
    assert link.entries == 10 * KEYS + 1 + 4


@with_api
async def test_lists_that_each_exceed_the_memory_limit_complete_one_by_one(client, api, monkeypatch):
    monkeypatch.setattr(lists, "MAX_HELD_BYTES", limit := 5 * ENTRY_BYTES)
    link = await filled(client, api)
    link.is_open.set()
    await assert_complete([start_list(api) for _ in range(20)])
    assert link.most_bytes <= limit + (KEYS + PAGE_KEYS * lists.MAX_READING) * ENTRY_BYTES
    assert (link.queue.held_bytes, link.queue.places) == (0, [])


@with_api
async def test_canceled_lists_make_room_in_a_full_queue(client, api, monkeypatch):
    monkeypatch.setattr(lists, "MAX_QUEUED", 6)
    link = await filled(client, api)
    *canceled, last = [start_list(api) for _ in range(6)]
    await until(lambda: link.stalled == lists.MAX_READING)
    with pytest.raises(EtcdError, match="too many requests"):
        await start_list(api)
    for task in canceled:
        task.cancel()
    await until(lambda: link.stalled > lists.MAX_READING)
    link.is_open.set()
    await assert_complete([last])
    assert (link.queue.held_bytes, link.queue.places) == (0, [])


@with_api
async def test_a_compaction_during_the_wait_is_not_a_failed_attempt(client, api, monkeypatch):
    monkeypatch.setattr(reader, "MAX_ATTEMPTS", 1)
    link = await filled(client, api)
    *earlier, waiting = [start_list(api) for _ in range(lists.MAX_READING + 1)]
    await until(lambda: link.stalled == lists.MAX_READING)
    await client.compact_history(await client.set("other", ""))
    for task in earlier:
        task.cancel()
    link.is_open.set()
    await assert_complete([waiting])


@pytest.mark.parametrize("gauge", ["unsent_bytes", "encoding_bytes"])
@with_api
async def test_a_list_keeps_its_place_until_there_is_room_for_its_response(client, api, monkeypatch, gauge):
    monkeypatch.setattr(load, "POLL_SECONDS", 0)
    link = await filled(client, api)
    link.is_open.set()
    getattr(api._load, gauge).add(load.MAX_UNSENT_BYTES + 1)
    task = start_list(api)
    await until(lambda: link.entries == KEYS)
    assert not (await asyncio.wait([task], timeout=0.03))[0]
    assert link.queue.held_bytes >= KEYS * VALUE_BYTES
    getattr(api._load, gauge).add(-load.MAX_UNSENT_BYTES - 1)
    await assert_complete([task])


@with_api
async def test_the_lists_of_one_transaction_do_not_wait_for_each_other(client, api, monkeypatch):
    monkeypatch.setattr(lists, "MAX_HELD_BYTES", 1)
    link = await filled(client, api)
    link.is_open.set()
    revision = client.machine.revision
    reads = [{"request_range": {"key": b"k", "range_end": end, "revision": revision}} for end in (b"l", b"m", b"n")]
    for done in await asyncio.gather(*(call(api, "kv/txn", success=reads) for _ in range(2))):
        assert [len(each.response_range.kvs) for each in done.responses] == [KEYS] * 3
    assert link.most_bytes > 2 * KEYS * VALUE_BYTES, "the earlier results still count"


@with_api
async def test_a_first_page_that_times_out_is_queued_only_while_other_pages_arrive(client, api, monkeypatch):
    async def time_out_once(*_):
        client._execute = link.answer
        raise Unavailable("timeout")

    monkeypatch.setattr(reader, "CONGESTED_SECONDS", 60)
    link = await filled(client, api)
    link.is_open.set()
    await start_list(api, serializable=True)  # says nothing about the quorum
    client._execute = time_out_once
    with pytest.raises(EtcdError, match="request timed out"):
        await start_list(api)
    await start_list(api)
    client._execute = time_out_once
    await assert_complete([start_list(api)])


def test_the_page_size_follows_the_speed_of_the_link():
    queue = lists.ListQueue(lists.ListOrder(), None)
    for bytes_per_s, expected in ((1e9, pages.PAGE_BYTES), (300e3, 128 * 1024), (1e3, pages.MIN_PAGE_BYTES)):
        for _ in range(10):
            queue.adapt_page_size(queue.page_bytes, queue.page_bytes / bytes_per_s)
        assert queue.page_bytes == expected


@pytest.mark.slow
@with_rig
async def test_a_json_list_counts_while_it_is_encoded_and_is_not_dropped_afterwards(rig, monkeypatch):
    async def encode_while_the_buffers_fill(*arguments):
        assert rig.gateway.load.encoding_bytes.total > KEYS * VALUE_BYTES
        monkeypatch.setattr(load, "MAX_UNSENT_BYTES", -1)
        return await encode(*arguments)

    encode = web._document
    await rig.start(anonymous="plain")
    for number in range(KEYS):
        await rig.stores["plain"].set(b"k%02d" % number, bytes(VALUE_BYTES))
    monkeypatch.setattr(web, "_document", encode_while_the_buffers_fill)
    assert await rig.json("kv/range", RangeRequest(key=b"k", range_end=b"l")) == OK
    assert (len(rig.document["kvs"]), rig.gateway.load.encoding_bytes.total) == (KEYS, 0)


@with_api
async def test_first_pages_stay_small_after_fast_lists(client, api, monkeypatch):
    """They do not queue and have a short timeout, so large ones would fail as soon as the link slows down."""

    async def record(step, *arguments):
        response = await execute(step, *arguments)
        if isinstance(response, Rows) and response and response[0][0] == b"k00":
            first_page_keys.append(len(response))
        return response

    monkeypatch.setattr(reader, "FIRST_PAGE_BYTES", ENTRY_BYTES)
    monkeypatch.setattr(pages, "PAGE_ENTRIES", KEYS)
    (await filled(client, api)).is_open.set()
    first_page_keys, execute, client._execute = [], client._execute, record
    for _ in range(2):
        await assert_complete([start_list(api) for _ in range(10)])
    assert first_page_keys == [1] * 20


def compact_before(client, numbers, change):
    """Call `change` and compact the history before the page requests with these numbers, which start at 1."""

    async def answer(step, *_):
        if step.is_page:
            requests.append(step)
            if len(requests) in numbers:
                await change()
                await client.compact_history(await client.set("other", ""))
        return await execute(step)

    requests, execute, client._execute = [], client._execute, answer
    return requests


@with_api
async def test_a_restart_frees_the_pages_of_the_failed_attempt(client, api):
    async def check_memory(step, *_):
        if requests and step.is_page and step.origin is not requests[-1].origin:
            held.append((link.queue.held_bytes, first[0]()))
        if isinstance(response := await execute(step), Rows):
            first.append(weakref.ref(response))
        return response

    link = await filled(client, api)
    link.is_open.set()
    requests = compact_before(client, {5}, lambda: client.delete(b"k00"))
    held, first, execute, client._execute = [], [], client._execute, check_memory
    found = await start_list(api)
    assert [each.key for each in found.kvs] == [b"k%02d" % number for number in range(1, KEYS)]
    assert held == [(0, None)]


@with_api
async def test_the_requests_of_a_list_are_bound_to_one_cluster(client, api):
    """After a restore, revisions do not show which keys have changed."""
    (await filled(client, api)).is_open.set()
    requests = compact_before(client, {5}, lambda: client.set(b"k00", b"new"))
    await assert_complete([start_list(api)])
    (origin,) = {request.origin for request in requests}
    assert origin.is_complete


@with_api
async def test_catching_up_does_not_change_the_page_size(client, api, monkeypatch):
    (await filled(client, api)).is_open.set()
    monkeypatch.setattr(api._load.long_lists, "adapt_page_size", adapt := Mock())
    compact_before(client, {5}, lambda: client.set(b"k00", b"new"))
    await assert_complete([start_list(api)])
    assert adapt.call_count == KEYS // PAGE_KEYS - 1


@with_api
async def test_a_list_that_has_become_the_oldest_gives_up_after_three_more_attempts(client, api):
    (await filled(client, api)).is_open.set()
    earlier = lists.ListPlace(api._load.long_lists)

    async def leave():
        if earlier in earlier.queue.order.places:
            earlier.leave()

    requests = compact_before(client, range(2, 100), leave)
    with pytest.raises(EtcdError, match="too large to read") as raised:
        await start_list(api, limit=KEYS)
    assert len({request.origin for request in requests}) == 1 + reader.MAX_ATTEMPTS
    assert raised.value.__cause__ is None, "a reference cycle would keep the list's pages in memory"


@with_api
async def test_the_first_page_of_a_waiting_list_counts_toward_the_memory_limit(client, api):
    link = await filled(client, api)
    link.is_open.set()
    earlier = [lists.ListPlace(api._load.long_lists) for _ in range(lists.MAX_READING)]
    task = start_list(api)
    await until(lambda: len(link.queue.places) > len(earlier))
    assert link.queue.held_bytes > PAGE_KEYS * VALUE_BYTES
    earlier[0].leave()
    await assert_complete([task])


def appender(client, count):
    """Return a change that adds `count` keys at the end of the range."""
    numbers = itertools.count()

    async def append():
        for number in itertools.islice(numbers, count):
            await client.set(b"kz%04d" % number, b"v")

    return append


@with_api
async def test_a_list_gives_up_if_its_range_grows_faster_than_it_is_read(client, api):
    (await filled(client, api)).is_open.set()
    requests = compact_before(client, range(4, 100, 4), appender(client, 2 * PAGE_KEYS))
    with pytest.raises(EtcdError, match="too large to read"):
        await start_list(api)
    assert len(requests) < 20


@with_api
async def test_a_list_catches_up_as_often_as_it_gains_on_the_end_of_its_range(client, api):
    (await filled(client, api)).is_open.set()
    requests = compact_before(client, range(4, 100, 4), appender(client, 2 * PAGE_KEYS - 1))
    found = await start_list(api)
    assert found.count == len(found.kvs) == KEYS + (2 * PAGE_KEYS - 1) * (len(requests) // 4)
    assert len(requests) > 4 * (reader.MAX_ATTEMPTS + 1) and len({request.origin for request in requests}) == 1
