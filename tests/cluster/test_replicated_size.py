"""A replicated object with a long history or a large state."""

import asyncio
import hashlib
import time
from dataclasses import dataclass, field
from random import Random

import pytest

from tests.cluster.cluster import eventually
from zraft import AsyncClient
from zraft.recipes import AsyncReplicated, Replicated, command, query

pytestmark = [pytest.mark.long, pytest.mark.timeout(1800)]
MIB = 1024 * 1024
IN_FLIGHT = 250
SAMPLE_COMMANDS = 3_000


@dataclass
class Tally:
    total: int = 0
    applied = 0  # not a field: counts the commands that this process has run

    @command
    def add(self) -> None:
        Tally.applied += 1
        self.total += 1

    @query
    def read(self) -> int:
        return self.total


@dataclass
class Blobs:
    blobs: dict[int, bytes] = field(default_factory=dict)

    @command
    def put(self, slot: int, blob: bytes) -> None:
        self.blobs[slot] = blob

    @query
    def digest(self) -> str:
        return hashlib.sha256(b"".join(self.blobs.values())).hexdigest()


async def peaks(client, tally, commands):
    """Run commands. Return the largest store size, and the most commands and seconds that a new replica needed.

    Maxima are compared because all three rise and fall with each checkpoint.
    """
    samples = []
    for _ in range(commands // SAMPLE_COMMANDS):
        await add(tally, SAMPLE_COMMANDS)
        store_bytes = max(status["store_bytes"] for status in await client.status())
        applied, began = Tally.applied, time.monotonic()
        async with AsyncReplicated(client, "tally", Tally) as new:
            assert await new.call.read() == await tally.call.read()
            samples.append((store_bytes, Tally.applied - applied, time.monotonic() - began))
    return [max(column) for column in zip(*samples, strict=True)]


async def add(tally, commands):
    for _ in range(commands // IN_FLIGHT):
        await asyncio.gather(*(tally.call.add() for _ in range(IN_FLIGHT)))


def test_store_size_and_replay_do_not_grow_with_the_history(make_cluster):
    async def run(endpoints):
        async with AsyncClient(endpoints, timeout=60) as client, AsyncReplicated(client, "tally", Tally) as tally:
            early = await peaks(client, tally, 30_000)
            await add(tally, 240_000)
            late = await peaks(client, tally, 30_000)
            assert await tally.call.read() == 300_000
            return early, late

    early, late = asyncio.run(run(make_cluster(1).endpoints))
    print(f"\nstore bytes, replayed commands, start seconds: {early} up to 30,000, {late} up to 300,000")
    assert late[0] <= 2 * early[0]
    assert late[1] <= 2 * early[1]


def test_a_state_of_50_mib_is_loaded_from_a_checkpoint(make_cluster):
    cluster, rng, expected = make_cluster(), Random(1), Blobs()
    commands = 300
    with cluster.client(timeout=60) as client, Replicated(client, "blobs", Blobs) as blobs:
        for number in range(commands):
            slot, blob = number % 100, rng.randbytes(MIB // 2)
            expected.put(slot, blob)
            blobs.call.put(slot, blob)
        # Once the commands that filled the slots are gone, only a checkpoint of the full size can have replaced them.
        eventually("the log is trimmed", lambda: client.range("blobs/live/log/", limit=0).total <= commands - 100, 120)
    cluster.kill_node(cluster.leader().name)
    began = time.monotonic()
    with cluster.client(timeout=60) as client, Replicated(client, "blobs", Blobs) as blobs:
        assert blobs.call.digest() == expected.digest()
        print(f"\na new replica started in {time.monotonic() - began:.1f} s")
