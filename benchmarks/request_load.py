"""The TTLs, locks, transactions and ranges of applications.py, for any version of zraft's client and for etcd's."""

import asyncio
import json
import random
import sys
from collections.abc import Awaitable, Callable, Iterable
from contextlib import AbstractContextManager
from typing import Any
from urllib.parse import urlsplit

from python_load import VALUE, Recorder
from workload import KEYS, Cell, Loaded

from zraft import AsyncClient, Client, txn
from zraft.bench.load import key_of
from zraft.recipes import Lock

TTL = 3600  # no lease may expire during a later measurement
RANGE_SIZES = {"range-20": 20, "range-500": 500, "same-range-20": 20, "same-range-500": 500}


def in_one_thread(
    cell: Cell, set_with_ttl: Callable[[bytes], object], make_lock: Callable[[], AbstractContextManager[object]]
) -> Loaded:
    def call() -> None:
        if cell.operation == "ttl":
            set_with_ttl(b"ttl/%012d" % random.randrange(KEYS))
        else:
            with make_lock():
                pass

    call()  # connects before the clock starts
    recorder = Recorder(cell)
    for _ in recorder.timed():
        call()
    return recorder.result()


async def in_tasks(
    cell: Cell,
    compare_and_put: Callable[[bytes], Awaitable[bool]],
    read: Callable[[bytes, bytes], Awaitable[Iterable[Any]]],
) -> Loaded:
    async def call() -> None:
        if size := RANGE_SIZES.get(cell.operation):
            first = 0 if cell.operation.startswith("same") else random.randrange(KEYS - size)
            entries = await read(key_of(first), key_of(first + size))
            if sum([len(entry.value) for entry in entries]) != size * len(VALUE):
                raise RuntimeError(f"a range did not return {size} keys")
        elif not await compare_and_put(key_of(random.randrange(KEYS))):
            raise RuntimeError("a comparison did not find a stored key")

    async def caller() -> None:
        for _ in recorder.timed():
            await call()

    await call()
    recorder = Recorder(cell)
    await asyncio.gather(*(caller() for _ in range(cell.in_flight)))
    return recorder.result()


def zraft_thread(endpoints: list[str], cell: Cell) -> Loaded:
    with Client(endpoints, 60) as client:
        return in_one_thread(cell, lambda key: client.set(key, VALUE, ttl=TTL), lambda: Lock(client, "lock", ttl=TTL))


async def zraft_tasks(endpoints: list[str], cell: Cell) -> Loaded:
    async def compare_and_put(key: bytes) -> bool:
        return (await client.txn([txn.key(key).version > 0], then=[txn.put(key, VALUE)])).succeeded

    async with AsyncClient(endpoints, 60) as client:
        return await in_tasks(cell, compare_and_put, lambda start, end: client.range(txn.between(start, end)))


def etcd_thread(endpoints: list[str], cell: Cell) -> Loaded:
    import pyetcd

    leader = urlsplit(endpoints[0])
    with pyetcd.client(leader.hostname, leader.port) as client:
        return in_one_thread(
            cell, lambda key: client.put(key, VALUE, lease=client.lease(TTL)), lambda: client.lock("lock", TTL)
        )


async def etcd_tasks(endpoints: list[str], cell: Cell) -> Loaded:
    import aetcd

    async def compare_and_put(key: bytes) -> bool:
        build = client.transactions
        succeeded, _ = await client.transaction([build.version(key) > 0], [build.put(key, VALUE)], [])
        return bool(succeeded)

    leader = urlsplit(endpoints[0])
    async with aetcd.Client(leader.hostname, leader.port) as client:
        return await in_tasks(cell, compare_and_put, client.get_range)


LIBRARIES = {"zraft": (zraft_thread, zraft_tasks), "etcd": (etcd_thread, etcd_tasks)}


def main() -> None:
    library, endpoints, fields = json.loads(sys.argv[1])
    cell = Cell(*fields)
    thread, tasks = LIBRARIES[library]
    result = thread(endpoints, cell) if cell.in_flight == 1 else asyncio.run(tasks(endpoints, cell))
    print(json.dumps(result._asdict()))


if __name__ == "__main__":
    main()
