"""Paginated range reads with concurrent writes."""

import asyncio

import pytest

from tests.unit.etcd.memory_client import MemoryClient
from zraft.client import pages
from zraft.client.requests import READ
from zraft.errors import RevisionCompacted
from zraft.etcd import ranges
from zraft.etcd.errors import EtcdError
from zraft.etcd.ranges import range_arguments, read
from zraft.etcd.rpc_pb2 import RangeRequest

KEYS = [b"k%d" % number for number in range(10)]


@pytest.fixture(autouse=True)
def small_pages(monkeypatch):
    monkeypatch.setattr(pages, "PAGE_ENTRIES", 3)
    monkeypatch.setattr(ranges, "FEW_KEYS", 3)


class BusyClient(MemoryClient):
    """Overwrites two keys after each page read, and compacts the history if the next flag in `compacts` is set."""

    compacts = ()

    async def _answer(self, step, *_):
        answer = await super()._answer(step)
        if step.kind == READ and self.compacts:
            compacts, *self.compacts = self.compacts
            revision = await self.set(KEYS[0], b"new")
            await self.set(KEYS[-1], b"new")
            if compacts:
                await self.compact_history(revision + 1)
        return answer


def read_range(*compacts, revision=0, **fields):
    """Read the range, and return the result and the revision before the read."""

    async def run():
        client = BusyClient()
        for key in KEYS:
            await client.set(key, b"old")
        before = await client.revision()
        client.compacts = compacts
        request = RangeRequest(key=b"k", range_end=b"l", **fields)
        return await read(client, range_arguments(request), revision and before), before

    return asyncio.run(run())


@pytest.mark.slow
@pytest.mark.parametrize("limit", [0, 1, 3, 4, 9, 10, 11])
@pytest.mark.parametrize("order", [RangeRequest.ASCEND, RangeRequest.DESCEND])
def test_all_pages_have_the_same_revision(limit, order):
    found, revision = read_range(*[False] * 9, limit=limit, sort_order=order)
    wanted = KEYS if order == RangeRequest.ASCEND else KEYS[::-1]
    assert [each.key for each in found] == wanted[: limit or None]
    assert {each.value for each in found} == {b"old"}
    assert (found.revision, found.total, found.more) == (revision, 10, 0 < limit < 10)


@pytest.mark.parametrize("page", range(4))
def test_a_read_restarts_if_its_revision_is_compacted(page):
    found, revision = read_range(*[False] * page, True)
    assert [each.value for each in found] == [b"new"] + [b"old"] * 8 + [b"new"]
    assert found.revision == revision + 2 * (page + 1)


def test_a_few_large_values_are_also_read_at_one_revision(monkeypatch):
    monkeypatch.setattr(ranges, "FEW_KEYS", 100)
    monkeypatch.setattr(ranges, "FEW_BYTES", 10)
    found, _ = read_range(True)
    assert [each.value for each in found] == [b"new"] + [b"old"] * 8 + [b"new"]
    found, _ = read_range(True, limit=1)
    assert [each.value for each in found] == [b"old"], "a single one is read once"


def test_a_read_fails_if_every_attempt_is_compacted():
    with pytest.raises(EtcdError, match="too large to read before its revision is compacted"):
        read_range(*[True] * 1000)


def test_requesting_a_compacted_revision_is_an_error():
    with pytest.raises(RevisionCompacted):
        read_range(True, revision=True)


def test_the_maximum_revision_filters_nothing():
    found, _ = read_range(max_mod_revision=2**63 - 1, max_create_revision=2**63 - 1)
    assert [entry.key for entry in found] == KEYS
