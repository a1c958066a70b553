"""Replicated objects: calls, checkpoints, failures and upgrades."""

import asyncio
from dataclasses import dataclass, field

import pytest

import zraft
from zraft.recipes import AsyncReplicated, Replicated, command, query


@dataclass
class Journal:
    items: list = field(default_factory=list)

    @command
    def add(self, item):
        self.items.append(item)
        return len(self.items)

    @query
    def read(self):
        return self.items


def test_replicas_agree_across_checkpoints(client, other):
    with Replicated(client, "j", Journal, checkpoint_every=3, chunk_bytes=4) as first:
        with Replicated(other, "j", Journal) as second:
            assert [(first, second)[n % 2].call.add((n,)) for n in range(20)] == list(range(1, 21))
            first.checkpoint()
        assert client.range("j/live/log/") == []
        with Replicated(other, "j", Journal) as late:
            assert late.stale.read() == first.call.read() == [(n,) for n in range(20)]


def test_concurrent_calls_share_an_entry(node):
    async def main():
        async with zraft.AsyncClient([node.endpoint]) as client, AsyncReplicated(client, "j", Journal) as journal:
            assert await asyncio.gather(*map(journal.call.add, range(64))) == list(range(1, 65))
            assert await journal.call(Journal.read) == list(range(64))
            assert await anext(journal.changes()) < 64

    asyncio.run(main())
