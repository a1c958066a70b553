"""Commands per second of `Replicated`, beside PySyncObj with a synced journal.

Both replicate the same dictionary in three processes, one of which makes the calls. zraft also runs three nodes.
PySyncObj's calls come from its leader, which is its best case. The results are medians of interleaved rounds.
"""

import asyncio
import multiprocessing
import random
from contextlib import redirect_stdout
from dataclasses import dataclass, field
from multiprocessing.connection import Connection
from typing import Any

import click
from peers import NotInstalled, Peer
from peers.pysyncobj import Synced
from peers.zraft import Zraft
from python_load import VALUE, Recorder
from rounds import (
    LATENCY,
    RATE,
    Benchmark,
    Column,
    Results,
    interleaved,
    rounds_option,
    running,
    seconds_option,
)
from workload import KEY_BYTES, KEYS, Cell, Loaded, measure

from zraft import AsyncClient
from zraft.recipes import AsyncReplicated, command, query

REPLICAS = 3
IN_FLIGHT = (1, 64)
TOTAL_CPU = Column("CPU, µs/op", "nodes_cpu_s_per_1000", 1000)  # the load generator runs inside a replica


@dataclass
class Store:
    values: dict[str, bytes] = field(default_factory=dict)

    @command
    def put(self, key: str, value: bytes) -> None:
        self.values[key] = value

    @query
    def size(self) -> int:
        return len(self.values)


async def put(store: AsyncReplicated[Store], number: int) -> None:
    await store.call.put(f"{number:0{KEY_BYTES}}", VALUE)


async def fill(store: AsyncReplicated[Store], keys: int) -> None:
    for first in range(0, keys, 256):
        await asyncio.gather(*(put(store, number) for number in range(first, min(first + 256, keys))))


async def size(store: AsyncReplicated[Store]) -> int:
    return await store.call(Store.size)


async def load(store: AsyncReplicated[Store], keys: int, cell: Cell) -> Loaded:
    async def caller() -> None:
        for _ in recorder.timed():
            await put(store, random.randrange(keys))

    recorder = Recorder(cell)
    await asyncio.gather(*(caller() for _ in range(cell.in_flight)))
    return recorder.result()


def run_replica(endpoints: list[str], parent: Connection) -> None:
    async def serve() -> None:
        async with AsyncClient(endpoints, 30) as client, AsyncReplicated(client, "store", Store) as store:
            while True:
                function, *arguments = await asyncio.to_thread(parent.recv)
                parent.send(await function(store, *arguments))

    with redirect_stdout(None):  # a replica is already connected, so nobody reads its marks
        asyncio.run(serve())


class Replicas(Zraft):
    """Three nodes and three replica processes."""

    def launch(self) -> None:
        super().launch()
        context = multiprocessing.get_context("spawn")
        self._pipes = []
        for _ in range(REPLICAS):
            ours, theirs = context.Pipe()
            process = context.Process(target=run_replica, args=(self.cluster.endpoints, theirs))
            process.start()
            theirs.close()
            self._cleanup.callback(process.join)
            self._cleanup.callback(process.kill)
            self._pipes.append(ours)

    def pids(self) -> list[int]:
        return super().pids() + [replica.pid for replica in multiprocessing.active_children() if replica.pid]

    def fill(self) -> None:
        self._call(fill, self.keys)

    def load(self, cell: Cell) -> Loaded:
        return Loaded(*self._call(load, self.keys, cell))

    def _call(self, *request: object) -> Any:
        """Run a function in the first replica. All must then catch up, so that no work spills into the next load."""
        self._pipes[0].send(request)
        response = self._pipes[0].recv()
        for pipe in self._pipes:
            pipe.send((size,))
            if pipe.recv() != self.keys:
                raise click.ClickException("a replica is missing keys")
        return response


@click.command(cls=Benchmark, help=__doc__)
@rounds_option
@seconds_option
@click.option("--keys", type=click.IntRange(1), default=KEYS, show_default=True)
def main(rounds: int, seconds: float, keys: int) -> None:
    peers: list[Peer] = [Replicas()]
    try:
        peers.append(Synced())
    except NotInstalled as error:
        click.echo(f"skipping PySyncObj: {error}", err=True)
    results = Results(("in flight", "store"), (RATE, *LATENCY, TOTAL_CPU), (Synced.name,))
    for peer in interleaved(peers, rounds):
        peer.keys = keys
        with running(peer):  # one cluster at a time, because idle nodes use CPU too
            peer.fill()
            for in_flight in IN_FLIGHT:
                sample = measure(peer, Cell("put", in_flight, seconds / 5, seconds))
                results.add((str(in_flight), peer.name), sample)
    click.echo(results.table())


if __name__ == "__main__":
    main()
