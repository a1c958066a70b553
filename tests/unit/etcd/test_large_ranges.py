"""Ranges that take several pages, while others write."""

import asyncio

import pytest

from tests.unit.etcd.memory_client import MemoryClient
from zraft.client import pages
from zraft.client.requests import READ
from zraft.errors import RevisionCompacted
from zraft.etcd import ranges
from zraft.etcd.errors import EtcdError
from zraft.etcd.ranges import read, reading_of
from zraft.etcd.rpc_pb2 import RangeRequest

KEYS = [b"k%d" % number for number in range(10)]


@pytest.fixture(autouse=True)
def small_pages(monkeypatch):
    monkeypatch.setattr(pages, "PAGE_ENTRIES", 3)
    monkeypatch.setattr(ranges, "FEW_KEYS", 3)


class BusyClient(MemoryClient):
    """After each page that is read, all keys are written, and what was before is forgotten if `forgets` says so."""

    forgets = ()

    async def _answer(self, step, *_):
        answer = await super()._answer(step)
        if step.kind == READ and self.forgets:
            forgets, *self.forgets = self.forgets
            revision = await self.set(KEYS[0], b"new")
            await self.set(KEYS[-1], b"new")
            if forgets:
                await self.forget(revision + 1)
        return answer


def ask(*forgets, revision=0, **fields):
    """What is read, and the revision before."""

    async def run():
        client = BusyClient()
        for key in KEYS:
            await client.set(key, b"old")
        before = await client.revision()
        client.forgets = forgets
        request = RangeRequest(key=b"k", range_end=b"l", **fields)
        return await read(client, reading_of(request), revision and before), before

    return asyncio.run(run())


@pytest.mark.parametrize("limit", [0, 1, 3, 4, 9, 10, 11])
@pytest.mark.parametrize("order", [RangeRequest.ASCEND, RangeRequest.DESCEND])
def test_all_pages_are_of_the_same_revision(limit, order):
    found, revision = ask(*[False] * 9, limit=limit, sort_order=order)
    wanted = KEYS if order == RangeRequest.ASCEND else KEYS[::-1]
    assert [each.key for each in found] == wanted[: limit or None]
    assert {each.value for each in found} == {b"old"}
    assert (found.revision, found.total, found.more) == (revision, 10, 0 < limit < 10)


@pytest.mark.parametrize("page", range(4))
def test_if_the_revision_is_forgotten_meanwhile_all_is_read_again(page):
    found, revision = ask(*[False] * page, True)
    assert [each.value for each in found] == [b"new"] + [b"old"] * 8 + [b"new"]
    assert found.revision == revision + 2 * (page + 1)


def test_large_values_of_few_keys_are_of_the_same_revision_too(monkeypatch):
    monkeypatch.setattr(ranges, "FEW_KEYS", 100)
    monkeypatch.setattr(ranges, "FEW_BYTES", 10)
    found, _ = ask(True)
    assert [each.value for each in found] == [b"new"] + [b"old"] * 8 + [b"new"]
    found, _ = ask(True, limit=1)
    assert [each.value for each in found] == [b"old"], "a single one is read once"


def test_where_each_revision_is_forgotten_too_soon_the_client_is_told():
    with pytest.raises(EtcdError, match="too large to read before its revision is compacted"):
        ask(*[True] * 1000)


def test_a_forgotten_revision_that_was_asked_for_is_an_error():
    with pytest.raises(RevisionCompacted):
        ask(True, revision=True)


def test_the_largest_revision_bounds_nothing():
    found, _ = ask(max_mod_revision=2**63 - 1, max_create_revision=2**63 - 1)
    assert [entry.key for entry in found] == KEYS
