"""Commands per second of `Replicated`, beside PySyncObj with a synced journal.

Both replicate the same dictionary in three processes, one of which makes the calls. zraft also runs three nodes.
PySyncObj's calls come from its leader, which is its best case. The results are medians of interleaved rounds.
"""

from __future__ import annotations

import asyncio
import multiprocessing
import os
import random
import signal
import statistics
import time
from collections import defaultdict
from dataclasses import dataclass, field
from multiprocessing.connection import Connection
from typing import Any

import click
from peers import NotInstalled, Peer
from peers.pysyncobj import Synced
from peers.zraft import Zraft
from workload import KEY_BYTES, KEYS, VALUE_BYTES, Cell, Loaded

from zraft import AsyncClient
from zraft.recipes import AsyncReplicated, command, query

REPLICAS = 3
IN_FLIGHT = (1, 64)
VALUE = os.urandom(VALUE_BYTES)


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
    start = time.perf_counter() + cell.warm_up_s
    end = start + cell.duration_s
    latencies: list[float] = []

    async def caller() -> int:
        total = 0
        while (sent := time.perf_counter()) < end:
            await put(store, random.randrange(keys))
            total += 1
            if start <= (now := time.perf_counter()) < end:
                latencies.append((now - sent) * 1e6)
        return total

    total = sum(await asyncio.gather(*(caller() for _ in range(cell.in_flight))))
    ordered = sorted(latencies) or [0.0]
    p50, p99 = (ordered[int(len(ordered) * share)] for share in (0.5, 0.99))
    return Loaded(len(latencies) / cell.duration_s, p50, p99, None, ordered[-1], 0, total, None)


def run_replica(endpoints: list[str], parent: Connection) -> None:
    async def serve() -> None:
        async with AsyncClient(endpoints, 30) as client, AsyncReplicated(client, "store", Store) as store:
            while True:
                function, *arguments = await asyncio.to_thread(parent.recv)
                parent.send(await function(store, *arguments))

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


def run_round(peer: Peer, keys: int, seconds: float) -> list[Loaded]:
    """Measure a new cluster. Only one runs at a time, because idle nodes use CPU too."""
    peer.keys = keys
    try:
        peer.start()
        peer.fill()
        return [peer.load(Cell("put", in_flight, seconds / 5, seconds)) for in_flight in IN_FLIGHT]
    finally:
        peer.stop()


@click.command(help=__doc__)
@click.option("--rounds", type=click.IntRange(1), default=5, show_default=True)
@click.option("--seconds", type=click.FloatRange(0.1), default=2.5, show_default=True, help="For each measurement.")
@click.option("--keys", type=click.IntRange(1), default=KEYS, show_default=True)
def main(rounds: int, seconds: float, keys: int) -> None:
    signal.signal(signal.SIGTERM, signal.default_int_handler)  # so that the servers are stopped
    peers: list[Peer] = [Replicas()]
    try:
        peers.append(Synced())
    except NotInstalled as error:
        click.echo(f"skipping PySyncObj: {error}", err=True)
    results: dict[tuple[int, str], list[Loaded]] = defaultdict(list)
    for number in range(rounds):
        click.echo(f"round {number + 1} of {rounds}", err=True)
        for peer in peers[::-1] if number % 2 else peers:
            for in_flight, loaded in zip(IN_FLIGHT, run_round(peer, keys, seconds), strict=True):
                results[in_flight, peer.name].append(loaded)
    medians = {row: statistics.median(run.ops_per_s for run in runs) for row, runs in results.items()}
    click.echo("| in flight | store | commands/s | range | ratio | p50 ms | p99 ms | errors |\n" + "| --- " * 8 + "|")
    for (in_flight, name), runs in sorted(results.items()):
        rate, baseline = medians[in_flight, name], medians.get((in_flight, Synced.name))
        rates = [run.ops_per_s for run in runs]
        ratio = f"{rate / baseline:.2f}" if baseline else "-"
        p50, p99 = statistics.median(run.p50_us for run in runs), statistics.median(run.p99_us for run in runs)
        click.echo(
            f"| {in_flight} | {name} | {rate:,.0f} | {min(rates):,.0f} to {max(rates):,.0f} | {ratio} "
            f"| {p50 / 1000:.1f} | {p99 / 1000:.1f} | {sum(run.errors for run in runs)} |"
        )


if __name__ == "__main__":
    main()
