"""Compares etcd with zraft-etcd, with and without mutual TLS."""

from pathlib import Path
from typing import Any

import click
from checkouts import OtherZraft, against_option, baselines, program_in
from peers.etcd import Etcd
from peers.gateway import Gateway, TlsGateway
from rounds import (
    CPU,
    LATENCY,
    RATE,
    Benchmark,
    Column,
    Results,
    interleaved,
    rounds_option,
    running,
    seconds_option,
    subset_option,
    undisturbed,
)
from workload import Cell, measure

CPU_BY_PROCESS = (Column("gateway CPU, µs/op", "gateway_us"), Column("node CPU, µs/op", "nodes_us"), CPU[-1])
STORES = {store.name: store for store in (Etcd, Gateway, TlsGateway)}


class OtherGateway(Gateway):
    """The gateway and the nodes of another checkout."""

    name = OtherZraft.name

    def __init__(self, checkout: Path) -> None:
        super().__init__()
        self.cluster_class = OtherZraft(checkout).cluster_class
        self.program = (str(program_in(checkout, "zraft-etcd")),)


def sample(store: Etcd, cell: Cell) -> dict[str, Any]:
    result = measure(store, cell)
    if result["errors"] or not result["ops_per_s"]:
        raise click.ClickException(f"{store.name}: requests failed or timed out; {store.last_log_line()}")
    gateway_seconds = result["server_cpu_s"][store.processes[0].pid] if isinstance(store, Gateway) else 0.0
    gateway_us = gateway_seconds * 1e6 / result["total"]
    return {**result, "gateway_us": gateway_us, "nodes_us": result["nodes_cpu_s_per_1000"] * 1000 - gateway_us}


@click.command(cls=Benchmark, context_settings={"show_default": True})
@rounds_option
@seconds_option
@click.option("--connections", default=64, type=click.IntRange(1), help="Connections, each with one request in flight.")
@subset_option("--stores", *STORES)
@against_option
def main(rounds: int, seconds: float, connections: int, stores: list[str], against: Path | None) -> None:
    """Print the medians of interleaved measurements of puts, linearizable gets, transactions and lists of 500 keys."""
    subjects = [STORES[name]() for name in stores]
    if against is not None:
        subjects.append(OtherGateway(against))
    results = Results(("operation", "store"), (RATE, *LATENCY, *CPU_BY_PROCESS), baselines(against))
    for store in interleaved(subjects, rounds):
        # The idle nodes of the other two stores would use a third of a core.
        with running(store):
            store.fill()
            store.client_options["connections"] = connections
            for operation in ("put", "get", "txn", "list-500"):
                cell = Cell(operation, connections, seconds / 5, seconds)
                results.add((operation, store.name), undisturbed(sample, store, cell))
    click.echo(results.table())


if __name__ == "__main__":
    main()
