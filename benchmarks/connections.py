"""Puts and linearizable gets from many connections to the leader, each with one request in flight.

The load generators are compiled (C for zraft, Go for etcd), so that they leave most of the CPU to the servers.

With --own-core, the table leads with the leader's CPU time per operation, which limits a cluster on separate machines.
The puts to etcd then go to all of its members, because that relieves its leader.
"""

from contextlib import nullcontext
from itertools import product
from pathlib import Path

import click
from checkouts import OtherZraft, against_option, baselines
from machine import data_directory
from peers import HERE, build, need, need_module
from peers.etcd import Etcd
from peers.zraft import Zraft
from quotas import own_core
from rounds import (
    CPU,
    LATENCY,
    LEADER_CPU,
    RATE,
    Benchmark,
    Results,
    Sample,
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
    spreads_puts = False

    def load(self, cell: Cell) -> Loaded:
        is_spread = self.spreads_puts and cell.operation == "put"
        return self.run(cell.operation, cell, connections=cell.in_flight, is_spread=is_spread)


STORES = {"zraft": ZraftConnections, "etcd": EtcdConnections}


@click.command(cls=Benchmark, help=__doc__)
@rounds_option
@seconds_option
@age_option
@list_option("--connections", click.IntRange(1), (1, 64, 256, 1000))
@subset_option("--operations", "put", "get")
@subset_option("--stores", *STORES)
@click.option("--own-core", "has_own_core", is_flag=True, help="Run the leader alone on a core, as on its own machine.")
@click.option("--chart", type=click.Path(dir_okay=False, path_type=Path), help="Also draw the throughput as an SVG.")
@against_option
def main(
    rounds: int,
    seconds: float,
    age: float,
    connections: list[int],
    operations: list[str],
    stores: list[str],
    has_own_core: bool,
    chart: Path | None,
    against: Path | None,
) -> None:
    if chart:
        if chart.suffix != ".svg" or not chart.parent.is_dir():
            raise click.BadParameter("expected an .svg file in an existing directory", param_hint="--chart")
        need_module("matplotlib")
    columns = (LEADER_CPU, *CPU, RATE, *LATENCY) if has_own_core else (RATE, *LATENCY, LEADER_CPU, *CPU)
    results = Results(("operation", "connections", "store"), columns, baselines(against))
    EtcdConnections.spreads_puts = has_own_core
    subjects = [STORES[name]() for name in stores] + ([OtherConnections(against)] if against else [])

    def measure(store: ZraftConnections | EtcdConnections, cell: Cell) -> Sample:
        nodes = [pid for each in subjects for pid in each.pids()]
        with own_core(store.leader_pid(), nodes) if has_own_core else nullcontext():
            return measure_with_leader(store, cell)

    with aged(subjects, age):
        for store in interleaved(subjects, rounds):
            for operation, count in product(operations, connections):
                sample = undisturbed(measure, store, Cell(operation, count, seconds / 5, seconds))
                results.add((operation, f"{count:,}", store.name), sample)
    click.echo(results.table())
    if chart:
        from chart import draw  # matplotlib is optional

        draw(results, operations, [f"{count:,}" for count in connections], stores, chart)


if __name__ == "__main__":
    main()
