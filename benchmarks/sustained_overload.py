"""The useful work of a cluster while a service offers twice its capacity, and its recovery at half of the capacity.

The service starts a call for each request, whatever becomes of the others, and gives each 5 s. On one machine it would
run out of CPU time before the nodes do, so their capacity is lowered: for writes by slow links between them, and for
gets by pausing them. A scan compares 10,000 keys. The capacity is measured first, with a fixed number of calls in
flight. Each row uses a new cluster. `--against` runs the other checkout's clients as well as its nodes. Requires Linux.
"""

import asyncio
import gc
import json
import logging
import os
import random
import subprocess
import time
from collections.abc import Awaitable, Callable, Sequence
from contextlib import AsyncExitStack, ExitStack, nullcontext
from math import inf
from pathlib import Path
from statistics import median
from typing import Any, NamedTuple
from urllib.parse import urlsplit

import click
from checkouts import OtherZraft, against_option, program_in
from peers.etcd import Etcd
from peers.zraft import Zraft
from rounds import Benchmark, interleaved, list_option, log, rounds_option, running, subset_option
from slow_stores import mostly_paused, with_slow_links

from zraft import AsyncClient, txn
from zraft.cli.shared.program import Number

TIMEOUT_SECONDS = 5
SCANNED_KEYS = 10_000
SMALL, LARGE = os.urandom(256), os.urandom(20_000)


class Load(NamedTuple):
    """A call of either library, and how many must be in flight to reach the capacity, and what limits that."""

    of_zraft: Callable[[Any], Awaitable[object]]
    of_etcd: Callable[[Any], Awaitable[object]]
    in_flight: int
    link_bytes_per_second: float = 1e8
    is_paused: bool = False


def _key() -> bytes:
    return b"k%d" % random.randrange(50)


async def _scan_etcd(client: Any) -> object:
    return await client.transaction([client.transactions.version(b"s/", range_end=b"s0") > 0], [], [])


LOADS = {
    "large-writes": Load(lambda each: each.set(_key(), LARGE), lambda each: each.put(_key(), LARGE), 128, 2e6),
    "small-writes": Load(lambda each: each.set(_key(), SMALL), lambda each: each.put(_key(), SMALL), 512, 2e5),
    "gets": Load(lambda each: each.get(b"s/0"), lambda each: each.get(b"s/0"), 1024, is_paused=True),
    "scans": Load(lambda each: each.txn([txn.prefix(b"s/").version > 0]), _scan_etcd, 16),
}


class Service:
    """Makes calls through random clients, and records when the successful and the failed ones began and ended."""

    def __init__(self, clients: Sequence[Any], call: Callable[[Any], Awaitable[object]]) -> None:
        self._clients, self._call = clients, call
        self._tasks: set[asyncio.Task[None]] = set()
        self._succeeded_at: list[float] = []
        self.last_failure_began_at = -inf

    async def call(self) -> None:
        began = time.monotonic()
        try:
            await self._call(random.choice(self._clients))
            self._succeeded_at.append(time.monotonic())
        except Exception:  # each library has its own errors
            self.last_failure_began_at = max(self.last_failure_began_at, began)

    def successes_per_second(self, seconds: float) -> float:
        since = time.monotonic() - seconds
        return sum(at >= since for at in self._succeeded_at) / seconds

    async def saturate(self, in_flight: int, seconds: float) -> None:
        async def repeat() -> None:
            while time.monotonic() < end:
                await self.call()

        end = time.monotonic() + seconds
        self._tasks.update(asyncio.create_task(repeat()) for _ in range(in_flight))
        await asyncio.sleep(seconds)

    async def offer(self, per_second: float, seconds: float) -> None:
        began, started = time.monotonic(), 0
        while (elapsed := time.monotonic() - began) < seconds:
            for _ in range(int(elapsed * per_second) - started):
                self._tasks.add(task := asyncio.create_task(self.call()))
                task.add_done_callback(self._tasks.discard)
                started += 1
            await asyncio.sleep(0.005)

    async def finish(self) -> None:
        await asyncio.gather(*self._tasks)


async def connect(store: Zraft | Etcd, cleanup: AsyncExitStack) -> Any:
    if isinstance(store, Zraft):
        return await cleanup.enter_async_context(AsyncClient(store.cluster.endpoints, timeout=TIMEOUT_SECONDS))
    import aetcd

    leader, own_connection = urlsplit(store.leader), {"grpc.use_local_subchannel_pool": 1, "grpc.enable_http_proxy": 0}
    client = aetcd.Client(leader.hostname, leader.port, timeout=TIMEOUT_SECONDS, options=own_connection)
    return await cleanup.enter_async_context(client)


async def measure(store: Zraft | Etcd, load: Load, clients: int, seconds: float) -> tuple[float, float, float]:
    """Return the capacity, its useful share in the last third of the overload, and the time until no call fails."""
    async with AsyncExitStack() as cleanup:
        connected = [await connect(store, cleanup) for _ in range(clients)]
        puts = [each.set if isinstance(store, Zraft) else each.put for each in connected]
        for first in range(0, SCANNED_KEYS if load.of_etcd is _scan_etcd else 1, 200):
            await asyncio.gather(*(puts[at % clients](b"s/%d" % at, SMALL) for at in range(first, first + 200)))
        service = Service(connected, load.of_zraft if isinstance(store, Zraft) else load.of_etcd)
        with mostly_paused(store.pids()) if load.is_paused else nullcontext():
            await service.saturate(load.in_flight, seconds / 5)
            capacity = service.successes_per_second(seconds / 8)
            await service.finish()
            await service.offer(2 * capacity, seconds)
            share, ended = service.successes_per_second(seconds / 3) / capacity, time.monotonic()
            await service.offer(capacity / 2, seconds / 3)
            await service.finish()
        recovery = max(0.0, service.last_failure_began_at - ended)
        return capacity, share, inf if recovery > seconds / 3 - 1 else recovery


def trial(store_name: str, load: str, clients: int, seconds: float) -> tuple[float, float, float]:
    """Run `measure` on a new cluster."""
    logging.disable()
    gc.disable()  # with tens of thousands of tasks, a collection would stall the service for seconds
    gc.collect()
    with ExitStack() as cleanup:
        store = with_slow_links(store_name, LOADS[load].link_bytes_per_second, cleanup)
        cleanup.enter_context(running(store))
        return asyncio.run(measure(store, LOADS[load], clients, seconds))


def trial_in(checkout: Path, load: str, clients: int, seconds: float) -> tuple[float, float, float]:
    code = f"import json, sustained_overload as s; print(json.dumps(s.trial{Zraft.name, load, clients, seconds}))"
    output = subprocess.check_output([program_in(checkout, "python"), "-c", code], cwd=Path(__file__).parent)
    capacity, share, recovery = json.loads(output)
    return capacity, share, recovery


@click.command(cls=Benchmark, help=__doc__)
@subset_option("--stores", "zraft", "etcd")
@subset_option("--loads", *LOADS)
@list_option("--clients", click.IntRange(1), [1, 4, 40])
@click.option("--seconds", type=Number(3), default=45.0, show_default=True, help="Length of the overload.")
@rounds_option
@against_option
def main(
    stores: list[str], loads: list[str], clients: list[int], seconds: float, rounds: int, against: Path | None
) -> None:
    stores = stores if against is None else [*stores, OtherZraft.name]
    click.echo("| load | clients | store | capacity, calls/s | used under overload, % | calls fail afterwards, s |")
    click.echo("| --- | ---: | --- | ---: | ---: | ---: |")
    for name in loads:
        for count in clients:
            samples: dict[str, list[tuple[float, float, float]]] = {each: [] for each in stores}
            for store_name in interleaved(stores, rounds):
                if against is not None and store_name == OtherZraft.name:
                    samples[store_name].append(trial_in(against, name, count, seconds))
                else:
                    samples[store_name].append(trial(store_name, name, count, seconds))
                log(f"{name}, {count} clients, {store_name}: {samples[store_name][-1]}")
            for store_name, rows in samples.items():
                capacity, share, recovery = map(median, zip(*rows, strict=True))
                failing = f"over {seconds / 3 - 1:.0f}" if recovery == inf else f"{recovery:.1f}"
                click.echo(f"| {name} | {count} | {store_name} | {capacity:,.0f} | {100 * share:.0f} | {failing} |")


if __name__ == "__main__":
    main()
