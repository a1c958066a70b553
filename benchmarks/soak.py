"""Resident memory of three nodes with 1 MB of data, under steady writes, client churn and actor kills.

Short-lived clients use watches, locks and leases, and some of them crash. Actors are killed on n1 and n2 only, because
a restart frees what an actor has accumulated and could hide a leak. The load is paced to a third of a core.

Memory is flat if no node's median in the last quarter of the run exceeds that of the third quarter by more than 2%.
The exit status is 1 if it is not flat, or if a node logs an error. The history and the log tail take about 5 minutes
to fill, so run it for at least 15.
"""

from __future__ import annotations

import multiprocessing
import os
import signal
import time
from collections.abc import Callable, Sequence
from contextlib import closing
from dataclasses import dataclass
from itertools import count, cycle, product
from statistics import median

import click
from machine import cpu_seconds
from rounds import Benchmark, log

from zraft import Client
from zraft.cli.shared.program import Number
from zraft.recipes import Lock
from zraft.testing import Cluster

MIB = 1024 * 1024
KEYS = 500
VALUE_BYTES = 2000
WRITES_PER_BATCH = 25
TIMEOUT_SECONDS = 30.0
TTL_SECONDS = 5
VICTIMS = ("n1", "n2")
ACTORS = ("applier", "frontend", "consensus", "transport", "log_writer", "snapshot_writer", "election_timer", "monitor")
SAMPLES = 600
ROWS = 20
TOLERANCE = 0.02


@dataclass
class Task:
    """An action that repeats. After a delay it continues at its normal pace, so that a busy machine sees no bursts."""

    name: str
    interval_seconds: float
    action: Callable[[], object]
    due_seconds: float = 0.0
    runs: int = 0

    def run(self) -> None:
        self.action()
        self.runs += 1
        self.due_seconds = max(self.due_seconds + self.interval_seconds, time.monotonic())


def visit(endpoints: Sequence[str], number: int, crash: bool) -> None:
    """Act as a short-lived client. Its keys are unique, so that anything a node remembers per key shows as growth."""
    key = f"visitors/{number}"
    with (
        Client(endpoints, TIMEOUT_SECONDS) as client,
        client.lease(TTL_SECONDS) as lease,
        Lock(client, f"visitor-{number}", ttl=TTL_SECONDS),
        closing(client.watch(key)) as watch,
    ):
        client.set(key, "present", lease=lease)
        watch.next(TIMEOUT_SECONDS)
        watch.next(0.01)  # leaves a request waiting on the node
        if crash:
            os.kill(os.getpid(), signal.SIGKILL)


class Soak:
    def __init__(self, cluster: Cluster, client: Client) -> None:
        self.samples: dict[str, list[float]] = {name: [] for name in cluster.nodes}
        self._cluster = cluster
        self._client = client
        self._keys = cycle(range(KEYS))
        self._visitors = count()
        self._kills = cycle(product(ACTORS, VICTIMS))
        self._processes = multiprocessing.get_context("forkserver")
        self._processes.set_forkserver_preload(["zraft.testing", "zraft.recipes", "click"])  # imports dominate

    def write(self) -> None:
        self._client.set_many({f"data/{next(self._keys)}": os.urandom(VALUE_BYTES) for _ in range(WRITES_PER_BATCH)})

    def visit(self) -> None:
        visit(self._cluster.endpoints, next(self._visitors), crash=False)

    def crash(self) -> None:
        arguments = (self._cluster.endpoints, next(self._visitors), True)
        self._processes.Process(target=visit, args=arguments, daemon=True).start()

    def kill_actor(self) -> None:
        actor, node = next(self._kills)
        self._cluster.kill_actor(node, actor)

    def sample(self) -> None:
        for name, node in self._cluster.nodes.items():
            if not node.is_running:
                raise RuntimeError(f"{name} {node.how_it_ended()}")
            self.samples[name].append(node.memory_bytes() / MIB)
        if len(self.samples["n1"]) % (SAMPLES // ROWS) == 0:
            log(", ".join(f"{name} {samples[-1]:.1f} MiB" for name, samples in self.samples.items()))


def run_tasks(tasks: Sequence[Task], seconds: float) -> None:
    end_seconds = time.monotonic() + seconds
    while (task := min(tasks, key=lambda task: task.due_seconds)).due_seconds < end_seconds:
        time.sleep(max(0.0, task.due_seconds - time.monotonic()))
        task.run()


def periods(samples: Sequence[float], count: int) -> list[Sequence[float]]:
    size = len(samples)
    return [samples[size * part // count : size * (part + 1) // count] for part in range(count)]


def report(samples: dict[str, list[float]], minutes: float) -> bool:
    """Print the peaks over time and each node's verdict. Return whether all nodes are flat."""
    names = [f"{name}, {'with' if name in VICTIMS else 'without'} kills" for name in samples]
    click.echo(f"| peak MiB until minute | {' | '.join(names)} |\n|{' ---: |' * (1 + len(names))}")
    rows = min(ROWS, len(samples["n1"]))
    for row, values in enumerate(
        zip(*(map(max, periods(each, rows)) for each in samples.values()), strict=True), start=1
    ):
        click.echo(f"| {minutes * row / rows:.1f} | {' | '.join(f'{value:.1f}' for value in values)} |")
    click.echo()
    growing = False
    for name, each in samples.items():
        third, fourth = map(median, periods(each, 4)[2:])  # peaks would be noisy: a restart briefly adds up to 8 MiB
        grows = fourth > third * (1 + TOLERANCE)
        growing |= grows
        click.echo(f"{name}: {'grows' if grows else 'flat'} in the second half, from {third:.1f} to {fourth:.1f} MiB")
    return not growing


@click.command(cls=Benchmark, help=__doc__)
@click.option("--minutes", type=Number(0.05), default=30.0, show_default=True, help="Length of the run.")
def main(minutes: float) -> None:
    seconds = 60 * minutes
    with Cluster(election_timeout_ms=[1000, 2000], heartbeat_ms=100) as cluster:
        cluster.start()
        with cluster.client(TIMEOUT_SECONDS) as client:
            soak = Soak(cluster, client)
            load = [
                Task(f"batches of {WRITES_PER_BATCH} writes", 0.25, soak.write),
                Task("short-lived clients", 1.0, soak.visit),
                Task("crashed clients", 5.0, soak.crash),
                Task("actor kills", 8.0, soak.kill_actor),
            ]
            run_tasks([Task("samples", seconds / SAMPLES, soak.sample), *load], seconds)
        cores = cpu_seconds([os.getpid(), *(node.pid for node in cluster.running if node.pid)]) / seconds
        complaints = cluster.complaints()
    flat = report(soak.samples, minutes)
    click.echo(f"{', '.join(f'{task.runs:,} {task.name}' for task in load)}; {cores:.2f} cores")
    for complaint in complaints:
        click.echo(complaint)
    if complaints or not flat:
        raise SystemExit(1)


if __name__ == "__main__":
    main()
