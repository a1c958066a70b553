"""Lock hand-over and watch fan-out: AsyncClient beside etcd's Go client, each with ten connections.

lock: one contender per connection releases the lock as soon as it has it. An operation lasts from the start of a
release until another contender holds the lock.

watch: all watchers watch one key. An operation lasts from the start of a put until the last watcher has received it.
"""

from __future__ import annotations

import asyncio
import time
from contextlib import AsyncExitStack

import click
from peers.etcd import Etcd
from peers.zraft import Zraft
from python_load import VALUE, Recorder
from rounds import (
    CPU,
    LATENCY,
    RATE,
    Benchmark,
    Results,
    interleaved,
    rounds_option,
    running,
    seconds_option,
    subset_option,
    undisturbed,
)
from workload import Cell, Loaded, measure

from zraft import AsyncClient, AsyncWatch
from zraft.recipes import AsyncLock

CONNECTIONS = 10
TIMEOUT_SECONDS = 30


async def hand_over(clients: list[AsyncClient], cell: Cell) -> Loaded:
    holder, released = None, 0.0

    async def contend(lock: AsyncLock) -> None:
        nonlocal holder, released
        while not recorder.is_done():
            async with lock:
                if holder is not None and holder is not lock:
                    recorder.record(released)
                holder, released = lock, time.perf_counter()

    recorder = Recorder(cell)
    await asyncio.gather(*(contend(AsyncLock(client, "lock", ttl=60)) for client in clients))
    return recorder.result()


async def fan_out(clients: list[AsyncClient], cell: Cell) -> Loaded:
    received: asyncio.Queue[int] = asyncio.Queue()

    async def follow(watch: AsyncWatch) -> None:
        async for change in watch:
            received.put_nowait(change.revision)

    async def publish() -> None:
        revision = await clients[0].set("watched", VALUE)
        for _ in range(cell.in_flight):
            if await received.get() != revision:
                raise RuntimeError("a watcher received the wrong revision")

    watches = await asyncio.gather(
        *(clients[number % len(clients)].watch("watched") for number in range(cell.in_flight))
    )
    followers = [asyncio.create_task(follow(watch)) for watch in watches]
    try:
        await publish()  # every watch is established before the clock starts
        recorder = Recorder(cell)
        for _ in recorder.timed():
            await publish()
        return recorder.result()
    finally:
        for follower in followers:
            follower.cancel()


class ZraftCoordination(Zraft):
    def load(self, cell: Cell) -> Loaded:
        try:
            return asyncio.run(
                asyncio.wait_for(self._coordinate(cell), cell.warm_up_seconds + cell.duration_seconds + TIMEOUT_SECONDS)
            )
        except asyncio.TimeoutError:
            raise RuntimeError(f"zraft: the {cell.operation} load timed out") from None

    async def _coordinate(self, cell: Cell) -> Loaded:
        async with AsyncExitStack() as stack:
            clients = [await stack.enter_async_context(AsyncClient(self.cluster.endpoints)) for _ in range(CONNECTIONS)]
            await asyncio.gather(*(client.revision() for client in clients))  # connects before the clock starts
            return await (hand_over if cell.operation == "lock" else fan_out)(clients, cell)


class EtcdCoordination(Etcd):
    def load(self, cell: Cell) -> Loaded:
        return self.run(cell.operation, cell, connections=CONNECTIONS)


STORES = {"zraft": ZraftCoordination, "etcd": EtcdCoordination}


@click.command(cls=Benchmark, help=__doc__)
@rounds_option
@seconds_option
@click.option("--watchers", type=click.IntRange(1), default=1000, show_default=True)
@subset_option("--operations", "lock", "watch")
@subset_option("--stores", *STORES)
def main(rounds: int, seconds: float, watchers: int, operations: list[str], stores: list[str]) -> None:
    loads = {
        "lock": (f"lock hand-over, {CONNECTIONS} contenders", CONNECTIONS),
        "watch": (f"put seen by {watchers:,} watchers", watchers),
    }
    results = Results(("operation", "store"), (RATE._replace(decimals=1), *LATENCY, *CPU))
    for store in interleaved([STORES[name]() for name in stores], rounds):
        with running(store):
            for operation in operations:
                label, count = loads[operation]
                cell = Cell(operation, count, seconds / 5, seconds)
                results.add((label, store.name), undisturbed(measure, store, cell))
    click.echo(results.table())


if __name__ == "__main__":
    main()
