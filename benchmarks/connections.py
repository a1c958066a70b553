"""Puts and linearizable gets from many connections to the leader, each with one request in flight.

The load generators are compiled (C for zraft, Go for etcd), so that they leave most of the CPU to the servers.
"""

from itertools import product
from pathlib import Path

import click
from checkouts import OtherZraft, against_option, baselines
from machine import data_directory
from peers import HERE, build, need, need_module
from peers.etcd import Etcd
from peers.zraft import Zraft
from rounds import (
    CPU,
    LATENCY,
    LEADER_CPU,
    RATE,
    Benchmark,
    Results,
    age_option,
    aged,
    interleaved,
    list_option,
    rounds_option,
    seconds_option,
    subset_option,
    undisturbed,
)
from workload import VALUE_BYTES, Cell, Loaded, measure_with_leader, run_generator


class ZraftConnections(Zraft):
    def __init__(self) -> None:
        super().__init__()
        source, target = HERE / "loadgen" / "zraft.c", data_directory() / "zraft-benchmarks-zraft-load"
        self._loader = build([need("gcc", "gcc libzmq3-dev"), "-O2", "-o", target, source, "-lzmq"], source, target)

    def load(self, cell: Cell) -> Loaded:
        arguments = (
            cell.operation,
            cell.in_flight,
            self.keys,
            VALUE_BYTES,
            cell.warm_up_seconds,
            cell.duration_seconds,
        )
        return run_generator([self._loader, self.cluster.leader().endpoint, *map(str, arguments)], cell)


class OtherConnections(OtherZraft, ZraftConnections):
    pass


class EtcdConnections(Etcd):
    def load(self, cell: Cell) -> Loaded:
        return self.run(cell.operation, cell, connections=cell.in_flight)


STORES = {"zraft": ZraftConnections, "etcd": EtcdConnections}


@click.command(cls=Benchmark, help=__doc__)
@rounds_option
@seconds_option
@age_option
@list_option("--connections", click.IntRange(1), (1, 64, 256, 1000))
@subset_option("--operations", "put", "get")
@subset_option("--stores", *STORES)
@click.option("--chart", type=click.Path(dir_okay=False, path_type=Path), help="Also draw the throughput as an SVG.")
@against_option
def main(
    rounds: int,
    seconds: float,
    age: float,
    connections: list[int],
    operations: list[str],
    stores: list[str],
    chart: Path | None,
    against: Path | None,
) -> None:
    if chart:
        if chart.suffix != ".svg" or not chart.parent.is_dir():
            raise click.BadParameter("expected an .svg file in an existing directory", param_hint="--chart")
        need_module("matplotlib")
    results = Results(("operation", "connections", "store"), (RATE, *LATENCY, LEADER_CPU, *CPU), baselines(against))
    subjects = [STORES[name]() for name in stores] + ([OtherConnections(against)] if against else [])
    with aged(subjects, age):
        for store in interleaved(subjects, rounds):
            for operation, count in product(operations, connections):
                sample = undisturbed(measure_with_leader, store, Cell(operation, count, seconds / 5, seconds))
                results.add((operation, f"{count:,}", store.name), sample)
    click.echo(results.table())
    if chart:
        from chart import draw  # matplotlib is optional

        draw(results, operations, [f"{count:,}" for count in connections], stores, chart)


if __name__ == "__main__":
    main()
