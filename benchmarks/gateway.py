"""Compares etcd with zraft-etcd, with and without mutual TLS."""

from __future__ import annotations

import signal
from collections import defaultdict
from contextlib import ExitStack
from statistics import median
from typing import Any

import click
import machine
from peers import NotInstalled
from peers.etcd import Etcd
from peers.gateway import Gateway, TlsGateway
from workload import Cell, measure

WARM_UP_S = 0.4

Results = dict[tuple[str, str], list[dict[str, Any]]]


def sample(store: Etcd, cell: Cell) -> dict[str, Any]:
    gateway = [store.processes[0].pid] if isinstance(store, Gateway) else []
    before = machine.cpu_s(gateway)
    result = measure(store, cell)
    if result["errors"] or not result["ops_per_s"]:
        raise click.ClickException(f"{store.name}: requests failed or timed out; {store.last_log_line()}")
    gateway_us = (machine.cpu_s(gateway) - before) * 1e6 / result["total"]
    return {**result, "gateway_us": gateway_us, "nodes_us": result["nodes_cpu_s_per_1000"] * 1000 - gateway_us}


def report(results: Results) -> None:
    click.echo("| load | store | ops/s (range) | of etcd | p99, ms | gateway CPU, µs | node CPU, µs |")
    click.echo("| --- " * 7 + "|")
    for (operation, name), samples in results.items():
        rates = [each["ops_per_s"] for each in samples]
        share = median(rates) / median(each["ops_per_s"] for each in results[operation, Etcd.name])
        p99, gateway, nodes = (
            median(each[field] for each in samples) for field in ("p99_us", "gateway_us", "nodes_us")
        )
        click.echo(
            f"| {operation} | {name} | {median(rates):,.0f} ({min(rates):,.0f} to {max(rates):,.0f}) "
            f"| {share:.2f} | {p99 / 1000:.1f} | {gateway:.0f} | {nodes:.0f} |"
        )


@click.command(context_settings={"show_default": True})
@click.option("--rounds", default=5, type=click.IntRange(1), help="Measurements of each store.")
@click.option("--seconds", default=2.0, type=click.FloatRange(0.1), help="Duration of one measurement.")
@click.option("--connections", default=64, type=click.IntRange(1), help="Connections, each with one request in flight.")
def main(rounds: int, seconds: float, connections: int) -> None:
    """Print the medians of interleaved measurements of puts and linearizable gets."""
    signal.signal(signal.SIGTERM, signal.default_int_handler)  # so that the servers are stopped
    try:
        stores = [Etcd(), Gateway(), TlsGateway()]
    except NotInstalled as error:
        raise click.ClickException(str(error)) from None
    results: Results = defaultdict(list)
    with ExitStack() as cleanup:
        for store in stores:
            cleanup.callback(store.stop)
            store.start()
            store.fill()
            store.client_options["connections"] = connections
        for _ in range(rounds):
            for operation in Etcd.operations:
                cell = Cell(operation, connections, WARM_UP_S, seconds)
                for store in stores:
                    results[operation, store.name].append(sample(store, cell))
            stores.append(stores.pop(0))  # no store always goes first
    report(results)


if __name__ == "__main__":
    main()
