"""Paginated range reads with concurrent writes."""

import asyncio
from itertools import count

import pytest

from tests.unit.etcd.memory_client import MemoryClient, api_of, intercept, with_api
from zraft.client import pages
from zraft.etcd import reader
from zraft.etcd.errors import Compacted, EtcdError
from zraft.etcd.rpc_pb2 import RangeRequest
from zraft.protocol.kinds import RequestKind

KEYS = [b"k%d" % number for number in range(10)]


@pytest.fixture(autouse=True)
def small_pages(monkeypatch):
    monkeypatch.setattr(pages, "PAGE_ENTRIES", 3)


class BusyClient(MemoryClient):
    """Overwrites two keys after each page read, and compacts the history if the next flag in `compacts` is set."""

    compacts = ()

    async def _execute(self, step, *_):
        answer = await super()._execute(step)
        if self.compacts and step.kind == RequestKind.READ:
            compacts, *self.compacts = self.compacts
            revision = await self.set(KEYS[0], b"new")
            await self.set(KEYS[-1], b"new")
            if compacts:
                await self.compact_history(revision + 1)
        return answer


def read_range(*compacts, revision=0, **fields):
    """Read the range, and return the response and the revision before the read."""

    async def run():
        client = BusyClient()
        api = api_of(client)
        await api.health_error()
        for key in KEYS:
            await client.set(key, b"old")
        before = await client.revision()
        client.compacts = compacts
        return await api.range(RangeRequest(key=b"k", range_end=b"l", revision=revision and before, **fields)), before

    return asyncio.run(run())


@pytest.mark.slow
@pytest.mark.parametrize("limit", [0, 1, 3, 4, 9, 10, 11])
@pytest.mark.parametrize("order", [RangeRequest.ASCEND, RangeRequest.DESCEND])
def test_all_pages_have_the_same_revision(limit, order):
    found, revision = read_range(*[False] * 9, limit=limit, sort_order=order)
    wanted = KEYS if order == RangeRequest.ASCEND else KEYS[::-1]
    assert [each.key for each in found.kvs] == wanted[: limit or None]
    assert {each.value for each in found.kvs} == {b"old"}
    assert (found.header.revision, found.count, found.more) == (revision, 10, 0 < limit < 10)


@pytest.mark.parametrize("page", range(3))
def test_a_read_moves_to_a_newer_revision_if_its_own_is_compacted(page):
    found, revision = read_range(*[False] * page, True)
    assert [each.value for each in found.kvs] == [b"new"] + [b"old"] * 8 + [b"new"]
    assert found.header.revision == revision + 2 * (page + 1)


def test_values_that_exceed_a_page_are_also_read_at_one_revision(monkeypatch):
    monkeypatch.setattr(reader, "FIRST_PAGE_BYTES", 1)
    found, _ = read_range(True)
    assert [each.value for each in found.kvs] == [b"new"] + [b"old"] * 8 + [b"new"]
    found, _ = read_range(True, limit=1)
    assert [each.value for each in found.kvs] == [b"old"], "a single one is read once"


def test_a_read_fails_if_every_attempt_is_compacted():
    with pytest.raises(EtcdError, match="too large to read before its revision is compacted"):
        read_range(*[True] * 1000)


def test_requesting_a_compacted_revision_is_an_error():
    with pytest.raises(Compacted):
        read_range(True, revision=True)


def test_the_maximum_revision_filters_nothing():
    found, _ = read_range(max_mod_revision=2**63 - 1, max_create_revision=2**63 - 1)
    assert [entry.key for entry in found.kvs] == KEYS


@pytest.mark.parametrize("serializable", [False, True])
@pytest.mark.parametrize("order", [RangeRequest.ASCEND, RangeRequest.DESCEND])
@with_api
async def test_a_list_is_finished_although_no_revision_lasts_for_all_its_pages(client, api, order, serializable):
    async def write_and_compact(step, *_):
        if step.is_page and next(requests) % 4 == 0:
            value = b"%d" % client.machine.revision
            for key in (keys[0], keys[-1], b"k%s+" % value[::-1]):
                state[key] = value
                revision = await client.set(key, value)
            await client.compact_history(revision)
        return await execute(step)

    await api.health_error()
    state = dict.fromkeys(keys := [b"k%02d" % number for number in range(60)], b"old")
    for key, value in state.items():
        await client.set(key, value)
    requests, execute = count(1), client._execute
    intercept(client, RequestKind.READ_HERE if serializable else RequestKind.READ, write_and_compact)
    found = await api.range(RangeRequest(key=b"k", range_end=b"l", sort_order=order, serializable=serializable))
    assert [(each.key, each.value) for each in found.kvs] == sorted(
        state.items(), reverse=order == RangeRequest.DESCEND
    )
    assert (found.header.revision, found.count, found.more) == (client.machine.revision, len(state), False)
