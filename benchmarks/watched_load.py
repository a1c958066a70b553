"""Clients watch a bulk load: 16 writers of 100 kB values. A light client sets and gets a key 50 times a second.

Each watch has its own connection, and only counts its events. If it is compacted, it reopens at the current revision.
Requires Linux.
"""

import os
import time
from functools import partial
from pathlib import Path
from random import randrange

import click
from checkouts import against_option, others
from heavy_loads import TIMEOUT_SECONDS, Load, running
from overload import peak_mib, probe, summarize
from peers.zraft import Zraft
from rounds import Benchmark, Column, Results, Sample, interleaved, list_option, rounds_option

from zraft import AsyncClient, Compacted
from zraft.cli.shared.program import Number
from zraft.client.aio import AsyncWatch

VALUE = os.urandom(100_000)
WRITERS = 16
CONNECT_SECONDS = 2

COLUMNS = (
    Column("events/s", "events_per_s"),
    Column("writes/s", "writes_per_s"),
    Column("light p50, ms", "p50_ms"),
    Column("light p99, ms", "p99_ms"),
    Column("leader's peak MiB", "peak_mib"),
    Column("failures", "failures", summary=sum),
)


async def write_file(client: AsyncClient) -> int:
    await client.set(f"files/{randrange(64)}", VALUE)
    return 1


async def count_events(watches: dict[AsyncClient, AsyncWatch], client: AsyncClient) -> int:
    if client not in watches:
        watches[client] = await client.watch("files/", prefix=True)
    try:
        batch = await watches[client].next_batch(TIMEOUT_SECONDS)
    except Compacted:
        await watches.pop(client).close()
        return 0
    return 0 if batch is None else len(batch.changes)


def measure(store: Zraft, nodes: int, watchers: int, seconds: float) -> Sample:
    watching = Load("watches", {partial(count_events, {}): 1}, connections=watchers)
    with store.cluster_class(nodes, chaos=False) as cluster:
        cluster.start()
        with cluster.client(TIMEOUT_SECONDS) as client, running(watching, cluster.endpoints) as events:
            client.set("light", "x")
            leader = cluster.leader()
            time.sleep(CONNECT_SECONDS)
            with running(Load("writes", {write_file: WRITERS}), cluster.endpoints) as writes:
                latencies = probe([partial(client.set, "light", "x"), partial(client.get, "light")], seconds)
                rates = {"events_per_s": events() / seconds, "writes_per_s": writes() / seconds}
        return {**rates, **summarize(latencies), "peak_mib": peak_mib([leader.pid])}


@click.command(cls=Benchmark, help=__doc__, context_settings={"show_default": True})
@list_option("--watchers", click.IntRange(1), (1, 200))
@click.option("--nodes", type=click.IntRange(1), default=3, help="Size of the cluster.")
@click.option("--seconds", type=Number(1), default=8.0, help="Length of a measurement.")
@rounds_option
@against_option
def main(watchers: list[int], nodes: int, seconds: float, rounds: int, against: Path | None) -> None:
    results = Results(("watchers", "store"), COLUMNS, tuple(store.name for store in others(against)))
    for store in interleaved([Zraft(), *others(against)], rounds):
        for count in watchers:
            results.add((str(count), store.name), measure(store, nodes, count, seconds))
    click.echo(results.table())


if __name__ == "__main__":
    main()
