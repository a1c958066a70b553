"""The heavy clients of overload.py. They use the public client and run in separate processes."""

import asyncio
import multiprocessing
import os
import time
from collections.abc import Awaitable, Callable, Iterator
from contextlib import contextmanager, suppress
from functools import partial
from random import randrange
from typing import NamedTuple
from uuid import uuid4

from zraft import AsyncClient, Client, ZraftError
from zraft.txn import entry, prefix, put

ITEMS = 60_000
EXPIRING_KEYS = 100_000
EXPIRY_SECONDS = 60  # to write the keys on a slow machine
DELETED_KEYS = 100_000
LEASE_ID = 1
LARGE_VALUE = os.urandom(256 * 1024)
TIMEOUT_SECONDS = 30

Operation = Callable[[AsyncClient], Awaitable[int]]
"""One step of a heavy client. Returns the number of operations that it completed."""


class Load(NamedTuple):
    """A heavy load, and the data that it needs."""

    about: str
    operations: dict[Operation, int]
    """The number of tasks that repeat each operation, per connection."""
    processes: int = 1
    connections: int = 1
    """Per process."""
    prepare: Callable[[list[str]], None] | None = None
    memory_bytes: int | None = None
    """The memory limit of each node."""


def write_items(endpoints: list[str]) -> None:
    with Client(endpoints, timeout=TIMEOUT_SECONDS) as client:
        for first in range(0, ITEMS, 5000):
            client.set_many({f"item/{number}": "x" * 50 for number in range(first, first + 5000)})


def write_expiring_keys(endpoints: list[str]) -> None:
    """Write keys with separate leases that end together, and return a second before they do."""
    expiry = time.monotonic() + EXPIRY_SECONDS
    with Client(endpoints, timeout=TIMEOUT_SECONDS) as client:
        for first in range(0, EXPIRING_KEYS, 1000):
            ttl = expiry - time.monotonic()
            if ttl < 2:
                raise RuntimeError(f"only {first} keys were written in time; use an idle machine")
            client.set_many({f"ttl/{first + number}": "x" for number in range(1000)}, ttl=ttl)
    time.sleep(max(0.0, expiry - 1 - time.monotonic()))


def write_keys_to_delete(endpoints: list[str], lease: int = 0) -> None:
    with Client(endpoints, timeout=TIMEOUT_SECONDS) as client:
        if lease:
            client.grant_lease(3600, lease)
        for first in range(0, DELETED_KEYS, 100):
            keys = [f"old/{number:06}" for number in range(first, first + 100)]
            client.txn([], [put(key, LARGE_VALUE[:256], lease=lease) for key in keys])


async def delete_keys(client: AsyncClient) -> int:
    await asyncio.sleep(1)  # only the first call finds keys, so the light client must be running by then
    return await client.delete_prefix("old/")


async def revoke_keys(client: AsyncClient) -> int:
    await asyncio.sleep(1)  # as in `delete_keys`
    await client.revoke_lease(LEASE_ID)
    return DELETED_KEYS


async def read_newest(client: AsyncClient) -> int:
    await client.range("item/", order=entry.mod_revision, descending=True, limit=10)
    return 1


async def read_everything(client: AsyncClient) -> int:
    await client.range("item/")
    return 1


async def compare_range(client: AsyncClient) -> int:
    await client.txn([prefix("item/").version > 0], then=[put("checked", "yes")])
    return 1


async def write_large_value(client: AsyncClient) -> int:
    await client.set(f"bulk/{randrange(64)}", LARGE_VALUE)
    return 1


async def write_small_values(client: AsyncClient) -> int:
    await client.set_many({f"small/{number}": LARGE_VALUE[:256] for number in range(64)})
    return 64


async def add_large_value(client: AsyncClient) -> int:
    await client.set(f"blob/{uuid4()}", LARGE_VALUE)
    return 1


async def write_watched_key(client: AsyncClient) -> int:
    await client.set("watched/key", LARGE_VALUE[:256])
    return 1


async def watch(client: AsyncClient) -> int:
    async for _ in await client.watch("watched/", prefix=True):
        pass
    return 0


LOADS = {
    "sorted": Load("32 readers of the 10 newest of 60,000 keys", {read_newest: 32}, prepare=write_items),
    "bulk": Load("16 programs with 64 writes of 256 KiB in flight", {write_large_value: 64}, processes=16),
    "runaway": Load("a program fills nodes limited to 600 MiB", {add_large_value: 1}, memory_bytes=600 << 20),
    "expiry": Load("100,000 keys expire together", {}, processes=0, prepare=write_expiring_keys),
    "flood": Load("2 programs with 16,000 small writes in flight", {write_small_values: 250}, processes=2),
    "busy": Load("16 connections with 64 small writes in flight each", {write_small_values: 1}, 2, 8),
    "saturation": Load("256 connections with 64 small writes in flight each", {write_small_values: 1}, 2, 128),
    "scans": Load("8 clients read all of 60,000 keys", {read_everything: 1}, 2, 4, write_items),
    "comparisons": Load("8 clients compare 60,000 keys in transactions", {compare_range: 2}, 1, 8, write_items),
    "watchers": Load("2,000 watches of a busy prefix", {watch: 250, write_watched_key: 1}, 2, 4),
    "delete": Load("an atomic delete of 100,000 keys", {delete_keys: 1}, prepare=write_keys_to_delete),
    "revoke": Load(
        "a lease with 100,000 keys is revoked", {revoke_keys: 1}, prepare=partial(write_keys_to_delete, lease=LEASE_ID)
    ),
}


async def generate(load: Load, endpoints: list[str], count: Callable[[int], None]) -> None:
    async def repeat(operation: Operation, client: AsyncClient) -> None:
        while True:
            with suppress(ZraftError):
                count(await operation(client))

    clients = [AsyncClient(endpoints, timeout=TIMEOUT_SECONDS) for _ in range(load.connections)]
    operations = [operation for operation, tasks in load.operations.items() for _ in range(tasks)]
    await asyncio.gather(*(repeat(operation, client) for client in clients for operation in operations))


@contextmanager
def running(load: Load, endpoints: list[str]) -> Iterator[Callable[[], int]]:
    """Run the load until the block ends. Yields a function that returns the number of completed operations."""
    context = multiprocessing.get_context("fork")
    completed = context.RawArray("q", load.processes)

    def run(slot: int) -> None:
        def count(operations: int) -> None:
            completed[slot] += operations

        os.nice(10)  # real heavy clients run on other machines, and do not take CPU time from the light client
        asyncio.run(generate(load, endpoints, count))

    processes = [context.Process(target=run, args=(slot,), daemon=True) for slot in range(load.processes)]
    for process in processes:
        process.start()
    try:
        yield lambda: sum(completed)
    finally:
        for process in processes:
            process.kill()
        for process in processes:
            process.join()
