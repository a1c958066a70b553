"""The most that a cluster serves to separate Python clients, optionally with a CPU quota for each node.

The loads are linearizable gets; a mix with one put in ten calls, which its client reads back; ranges of 20 keys; puts;
and watches, in which an operation is one event at one client. etcd's client is aetcd. Each round has new nodes, and
only one store runs at a time. A rate is the capacity only if the busiest node has used its quota, or a whole core.

--pace holds the events of the watch load at one rate for all stores. The table then leads with their CPU time.
"""

import json
import os
import subprocess
import sys
import time
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager, suppress
from pathlib import Path
from statistics import mean

import click
from checkouts import against_option, baselines, others
from machine import cpu_seconds
from peers import HERE, need_module
from peers.etcd import Etcd
from peers.zraft import Zraft
from quotas import MIN_CORES, confined
from rounds import (
    CPU,
    LATENCY,
    RATE,
    Benchmark,
    Column,
    Results,
    Sample,
    interleaved,
    list_option,
    rounds_option,
    running,
    subset_option,
)

from zraft.bench import cpu
from zraft.cli.shared.program import Number

PROCESSES = 2
WATCH_WARM_UPS = 4  # a watch can move to another node only when its request ends, which takes up to 5 s
BUSIEST = (
    Column("busiest node, cores", "busiest_cores", decimals=2),
    Column("busiest node, µs/op", "busiest_cpu_s_per_1000", 1000),
)
COLUMNS = (RATE, *LATENCY, *BUSIEST, *CPU)
PACED_COLUMNS = (CPU[0], *BUSIEST, CPU[1], RATE, *LATENCY)

Fleet = list[subprocess.Popen[str]]


@contextmanager
def loaded(store: Zraft | Etcd, load: str, clients: int, pace: float = 0) -> Iterator[Fleet]:
    """Run the clients during the block, which begins once all are at work."""
    python = store.python if isinstance(store, Zraft) else sys.executable
    with ExitStack() as cleanup:
        fleet = []
        for first in range(min(PROCESSES, clients)):
            numbers = list(range(first, clients, PROCESSES))
            arguments = json.dumps([store.name, store.endpoints, load, numbers, pace * len(numbers) / clients])
            command = [python, str(HERE / "capacity_load.py"), arguments]
            process = subprocess.Popen(command, stdin=subprocess.PIPE, stdout=subprocess.PIPE, text=True)
            fleet.append(cleanup.enter_context(process))
            cleanup.callback(process.kill)
        read_lines(fleet)
        yield fleet


def read_lines(fleet: Fleet) -> list[str]:
    lines = [process.stdout.readline() if process.stdout else "" for process in fleet]
    if not all(lines):
        raise RuntimeError("the clients have failed; see their error above")
    return lines


def take_reports(fleet: Fleet) -> list[dict[str, float]]:
    """Return what each process has done since its previous report."""
    for process in fleet:
        assert process.stdin is not None
        with suppress(BrokenPipeError):  # `read_lines` reports it
            os.write(process.stdin.fileno(), b"\n")
    return [json.loads(line) for line in read_lines(fleet)]


def measure(store: Zraft | Etcd, fleet: Fleet, seconds: float) -> Sample:
    def read_clocks() -> list[float]:
        clients = cpu_seconds(process.pid for process in fleet)
        return [time.monotonic(), cpu.of_machine(), clients, *(cpu_seconds([pid]) for pid in store.pids())]

    take_reports(fleet)
    before = read_clocks()
    time.sleep(seconds)
    reports = take_reports(fleet)
    elapsed, machine, clients, *nodes = (now - then for now, then in zip(read_clocks(), before, strict=True))
    total = sum(report["total"] for report in reports)
    thousands = max(total, 1) / 1000
    return {
        "total": total,
        "ops_per_s": total / elapsed,
        "p50_us": mean(report["p50_us"] for report in reports),
        "p99_us": max(report["p99_us"] for report in reports),
        "busiest_cores": max(nodes) / elapsed,
        "busiest_cpu_s_per_1000": max(nodes) / thousands,
        "nodes_cpu_s_per_1000": sum(nodes) / thousands,
        "client_cpu_s_per_1000": clients / thousands,
        "others_cores": (machine - sum(nodes) - clients) / elapsed,
    }


@click.command(cls=Benchmark, help=__doc__, context_settings={"show_default": True})
@rounds_option
@click.option("--seconds", type=Number(0.1), default=3.0, help="Duration of one measurement.")
@click.option("--warm-up", type=Number(0), default=2.0, help="Seconds before it; four times as many for watches.")
@subset_option("--loads", "get", "mix", "range", "put", "watch")
@list_option("--clients", click.IntRange(1), (64, 256))
@list_option("--watchers", click.IntRange(1), (1000,))
@click.option("--pace", type=Number(0), default=0, help="Events per second for --loads watch, or 0 for the most.")
@list_option("--nodes", click.IntRange(1), (3,))
@list_option("--quota", Number(0), (0,))
@subset_option("--stores", "zraft", "etcd")
@against_option
def main(
    rounds: int,
    seconds: float,
    warm_up: float,
    loads: list[str],
    clients: list[int],
    watchers: list[int],
    pace: float,
    nodes: list[int],
    quota: list[float],
    stores: list[str],
    against: Path | None,
) -> None:
    if any(0 < cores < MIN_CORES for cores in quota):
        raise click.BadParameter(f"give each node at least {MIN_CORES} cores, or 0 for no limit", param_hint="--quota")
    if pace and loads != ["watch"]:
        raise click.BadParameter("it applies only to events, so add --loads watch", param_hint="--pace")
    if "etcd" in stores:
        need_module("aetcd")
    subjects = [Etcd(has_generator=False) if name == "etcd" else Zraft() for name in stores]
    cells = [(load, count) for load in loads for count in (watchers if load == "watch" else clients)]
    columns = PACED_COLUMNS if pace else COLUMNS
    results = Results(("load", "clients", "nodes", "quota", "store"), columns, baselines(against))

    def measure_cell(store: Zraft | Etcd, load: str, count: int) -> None:
        with loaded(store, load, count, pace) as fleet:
            for cores in quota:
                with confined(store.pids(), cores):
                    time.sleep(warm_up * (WATCH_WARM_UPS if load == "watch" else 1))
                    sample = measure(store, fleet, seconds)
                results.add(
                    (load, f"{count:,}", str(store.size), f"{cores:g}" if cores else "none", store.name), sample
                )

    for store in interleaved([*subjects, *others(against)], rounds):
        for size in nodes:
            store.size = size
            with running(store):
                with loaded(store, "fill", 1):
                    pass
                for load, count in cells:
                    measure_cell(store, load, count)
    click.echo(results.table())


if __name__ == "__main__":
    main()
