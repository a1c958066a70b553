"""Throughput, memory and recovery of a three-node cluster under 256 connections with 64 writes in flight each.

The goal is 80 % of the peak throughput, bounded memory, and normal latency within 2 s after the load ends. The peak is
the best throughput with fewer connections. Requires Linux.
"""

from __future__ import annotations

import time
from functools import partial
from statistics import median

import click
from heavy_loads import Load, running, write_small_values
from overload import probe, term_of
from rounds import Benchmark

from zraft.cli.shared.program import Number
from zraft.testing import Cluster

WARM_UP_SECONDS = 2
PROCESSES = 2


def throughput(cluster: Cluster, connections: int, seconds: float) -> float:
    """Measure and print the writes per second, and the largest node's memory after each quarter of the time."""
    with running(
        Load("", {write_small_values: 1}, PROCESSES, connections // PROCESSES), cluster.endpoints
    ) as completed:
        time.sleep(WARM_UP_SECONDS)
        before, memory = completed(), []
        for _ in range(4):
            time.sleep(seconds / 4)
            memory.append(max(node.memory_bytes() for node in cluster.running) >> 20)
        rate = (completed() - before) / seconds
    click.echo(f"{connections} connections: {rate:,.0f} writes/s, memory {memory} MiB")
    return rate


@click.command(cls=Benchmark, help=__doc__)
@click.option("--seconds", type=Number(1), default=60.0, show_default=True, help="Length of the overload.")
def main(seconds: float) -> None:
    with Cluster(chaos=False) as cluster:
        cluster.start()
        with cluster.client() as client:
            write = [partial(client.set, "light", "x")]
            normal, term = median(probe(write, 1)), term_of(cluster)
            peak = max(throughput(cluster, connections, seconds / 10) for connections in (4, 16, 64))
            overloaded = throughput(cluster, 256, seconds)
            first, second = (median(probe(write, 1)) for _ in range(2))
        click.echo(f"{overloaded / peak:.0%} of the peak, {term_of(cluster) - term} elections")
        click.echo(f"median latency: {normal:.1f} ms before; {first:.1f} and {second:.1f} ms in the 2 seconds after")


if __name__ == "__main__":
    main()
