"""Resident memory of three nodes with 1 MB of data, under steady writes, client churn and actor kills.

Short-lived clients use watches, locks and leases, and some of them crash. Actors are killed on n1 and n2 only, because
a restart frees what an actor has accumulated and could hide a leak. The load is paced to a third of a core.

Memory is flat if no node's median in the last quarter of the run exceeds that of the third quarter by more than 2%.
The exit status is 1 if it is not flat, or if a node logs an error. The history and the log tail take about 5 minutes
to fill, so run it for at least 15.

--rounds looks for much smaller leaks instead, at full speed and without kills. Each round uses a lock, a watch, a TTL
key and a queue under new names. Memory is flat if it gains less than 7 bytes per round in the second half of the run.
Resident memory moves in steps of up to 1 MiB, so this needs about 500,000 rounds. The processes may be suspended.
"""

import asyncio
import multiprocessing
import os
import signal
import time
from collections.abc import Callable, Sequence
from contextlib import closing
from dataclasses import dataclass
from itertools import count, cycle, product
from statistics import linear_regression, median

import click
from machine import cpu_seconds
from rounds import Benchmark, log

from zraft import AsyncClient, Client, ZraftError
from zraft.cli.shared.program import Number, WholeNumber
from zraft.recipes import AsyncLock, AsyncQueue, Lock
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
TOLERANCE_BYTES_PER_ROUND = 7
CONCURRENT_ROUNDS = 100  # their requests share frames and log writes
MAX_FAILED_BATCHES = 5  # in a row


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
        self._kills = cycle(product(ACTORS, VICTIMS[: len(cluster.nodes)]))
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
        sample(self._cluster, self.samples)
        if len(self.samples["n1"]) % (SAMPLES // ROWS) == 0:
            log(", ".join(f"{name} {samples[-1]:.1f} MiB" for name, samples in self.samples.items()))


def sample(cluster: Cluster, samples: dict[str, list[float]]) -> None:
    """Append each node's resident memory, in MiB."""
    for name, node in cluster.nodes.items():
        if not node.is_running:
            raise RuntimeError(f"{name} {node.how_it_ended()}")
        samples[name].append(node.memory_bytes() / MIB)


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


def run_churn(cluster: Cluster, minutes: float) -> bool:
    """Run the paced load, print the results, and return whether all nodes are flat."""
    seconds = 60 * minutes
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
    flat = report(soak.samples, minutes)
    click.echo(f"{', '.join(f'{task.runs:,} {task.name}' for task in load)}; {cores:.2f} cores")
    return flat


# --- ever-new names


async def use_name(client: AsyncClient, name: str) -> ZraftError | None:
    """Run one round, which leaves nothing in the store once its key has expired. Return its error, if any."""
    queue = AsyncQueue(client, name)
    try:
        async with AsyncLock(client, name), await client.watch(name) as watch:
            await client.set(name, "present", ttl=1)
            await watch.next(TIMEOUT_SECONDS)
        await queue.put("job")
        async with await queue.take():
            pass
        await queue.close()
    except ZraftError as error:
        return error
    return None


async def run_batch(client: AsyncClient, first: int) -> None:
    """Run concurrent rounds. Repeat those that fail, because a suspension ends their timeouts and leases."""
    names = [f"name-{first + offset:010}" for offset in range(CONCURRENT_ROUNDS)]  # longer names would look like growth
    for _ in range(MAX_FAILED_BATCHES):
        errors = await asyncio.gather(*(use_name(client, name) for name in names))
        names = [name for name, error in zip(names, errors, strict=True) if error]
        if not names:
            return
        log(f"{len(names)} rounds failed: {next(filter(None, errors))}")
    raise RuntimeError(f"rounds failed {MAX_FAILED_BATCHES} times in a row")


def bytes_per_round(samples: Sequence[float]) -> float:
    """Return the least-squares slope of the second half. The first half fills the history and the log."""
    half = periods(samples, 2)[1]
    return linear_regression(range(len(half)), half).slope * MIB / CONCURRENT_ROUNDS


def trend(name: str, samples: Sequence[float]) -> str:
    return f"{name} {samples[-1]:.2f} MiB, {bytes_per_round(samples):+.1f} bytes per round in the second half"


async def run_rounds(cluster: Cluster, rounds: int) -> bool:
    """Run the rounds, print the results, and return whether all nodes are flat."""
    samples: dict[str, list[float]] = {name: [] for name in cluster.nodes}
    async with AsyncClient(cluster.endpoints, TIMEOUT_SECONDS) as client:
        for first in range(0, rounds, CONCURRENT_ROUNDS):
            await run_batch(client, first)
            sample(cluster, samples)
            if (done := first + CONCURRENT_ROUNDS) % 10_000 == 0:
                log(f"{done:,} rounds: {'; '.join(trend(name, each) for name, each in samples.items())}")
    growing = [name for name, each in samples.items() if bytes_per_round(each) >= TOLERANCE_BYTES_PER_ROUND]
    for name, each in samples.items():
        click.echo(f"{trend(name, each)}: {'grows' if name in growing else 'flat'}")
    return not growing


@click.command(cls=Benchmark, help=__doc__)
@click.option("--minutes", type=Number(0.05), default=30.0, show_default=True, help="Length of the run.")
@click.option("--rounds", type=WholeNumber(4 * CONCURRENT_ROUNDS), help="Run this many rounds of new names instead.")
@click.option("--nodes", type=WholeNumber(1), default=3, show_default=True, help="Size of the cluster.")
def main(minutes: float, rounds: int | None, nodes: int) -> None:
    history_bytes = "4MiB" if rounds else "32MiB"  # a small history fills sooner and fluctuates less
    with Cluster(nodes, election_timeout_ms=[1000, 2000], heartbeat_ms=100, history_bytes=history_bytes) as cluster:
        cluster.start()
        flat = asyncio.run(run_rounds(cluster, rounds)) if rounds else run_churn(cluster, minutes)
        complaints = cluster.complaints()
    for complaint in complaints:
        click.echo(complaint)
    if complaints or not flat:
        raise SystemExit(1)


if __name__ == "__main__":
    main()
