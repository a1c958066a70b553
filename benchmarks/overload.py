"""The latency of a light client beside heavy loads, each on a new three-node cluster.

The light client holds a lock with a TTL of 3 s, and alternates between a set and a get 50 times a second. Latency is
measured from the scheduled time of each request, so that a stall counts for every request that it delays. The goal is
a p99 under 100 ms, no election and no lost lock. Requires Linux.
"""

from __future__ import annotations

import resource
import subprocess
import time
from collections.abc import Callable, Iterator, Sequence
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager, suppress
from functools import partial
from math import inf
from pathlib import Path
from statistics import median
from typing import NamedTuple

import click
from heavy_loads import ITEMS, LARGE_VALUE, LOADS, TIMEOUT_SECONDS, Load, running
from peers.etcd import Etcd
from rounds import Benchmark, interleaved
from rounds import running as running_store

from zraft import LockLost, ZraftError
from zraft.cli.shared.program import Number
from zraft.recipes import Lock
from zraft.testing import Cluster

INTERVAL_SECONDS = 0.02
ETCD_LOADS = {
    "sorted": (1, {"op": "newest", "inflight": 32}),
    "bulk": (16, {"op": "put", "inflight": 64, "keys": 64, "value": len(LARGE_VALUE)}),
}
"""The number of processes, and the options of loadgen/etcd.go."""


class Result(NamedTuple):
    latencies_ms: list[float]
    elections: int
    peak_mib: int
    lost_lock: bool | None = None
    heavy_per_second: float | None = None


def probe(requests: Sequence[Callable[[], object]], seconds: float) -> list[float]:
    """Send the requests in turn at a fixed rate. Returns latencies in milliseconds, infinite for failures."""

    def timed(request: Callable[[], object], due: float) -> float:
        try:
            request()
        except (ZraftError, OSError):
            return inf
        return (time.monotonic() - due) * 1000

    start, futures = time.monotonic(), []
    with ThreadPoolExecutor(500) as pool:
        for number in range(int(seconds / INTERVAL_SECONDS)):
            due = start + number * INTERVAL_SECONDS
            time.sleep(max(0.0, due - time.monotonic()))
            futures.append(pool.submit(timed, requests[number % len(requests)], due))
    return [future.result() for future in futures]


def quantile(values: Sequence[float], fraction: float) -> float:
    return sorted(values)[int(fraction * (len(values) - 1))]


def peak_mib(pids: Sequence[int | None]) -> int:
    statuses = [Path(f"/proc/{pid}/status").read_text() for pid in pids]
    return max(int(status.split("VmHWM:")[1].split()[0]) for status in statuses) // 1024


def term_of(cluster: Cluster) -> int:
    return max(status.get("term", 0) for status in cluster.statuses().values())


@contextmanager
def inherited_memory_limit(limit_bytes: int | None) -> Iterator[None]:
    soft, hard = resource.getrlimit(resource.RLIMIT_DATA)
    resource.setrlimit(resource.RLIMIT_DATA, (limit_bytes or soft, hard))
    try:
        yield
    finally:
        resource.setrlimit(resource.RLIMIT_DATA, (soft, hard))


def measure_zraft(load: Load, seconds: float) -> Result:
    with Cluster(chaos=False) as cluster:
        with inherited_memory_limit(load.memory_bytes):
            cluster.start()
        with cluster.client(TIMEOUT_SECONDS) as client:
            client.set("light", "x")
            if load.prepare:
                load.prepare(cluster.endpoints)
            term = term_of(cluster)
            with suppress(LockLost), Lock(client, "lock", ttl=3) as lock, running(load, cluster.endpoints) as completed:
                latencies = probe([partial(client.set, "light", "x"), partial(client.get, "light")], seconds)
                lost, rate = lock.lost, completed() / seconds
        pids = [node.pid for node in cluster.nodes.values()]
        return Result(latencies, term_of(cluster) - term, peak_mib(pids), lost, rate)


def measure_etcd(name: str, seconds: float) -> Result:
    """The light client uses etcd's JSON API, and holds no lock."""
    etcd, (processes, options) = Etcd(), ETCD_LOADS[name]
    with running_store(etcd):
        members = etcd.pids()
        if name == "sorted":
            subprocess.run(
                etcd.generator(op="fill", inflight=256, keys=ITEMS, value=50), check=True, capture_output=True
            )
        term = int(etcd.call("maintenance/status")["raftTerm"])
        for _ in range(processes):
            etcd.spawn(["nice", *etcd.generator(**options, warmup=0, duration=seconds)], "load")
        key = "bGlnaHQ="  # "light" in base64
        requests = [partial(etcd.call, "kv/put", key=key, value=key), partial(etcd.call, "kv/range", key=key)]
        latencies = probe(requests, seconds)
        return Result(latencies, int(etcd.call("maintenance/status")["raftTerm"]) - term, peak_mib(members))


def print_row(title: str, results: Sequence[Result]) -> None:
    """Print the median latencies of the rounds, and the totals of what must not happen."""
    cells = [f"{median(quantile(each.latencies_ms, q) for each in results):.0f}" for q in (0.5, 0.99, 1.0)]
    cells.append(str(sum(each.latencies_ms.count(inf) for each in results)))
    cells.append(str(sum(each.elections for each in results)))
    cells.append(str(max(each.peak_mib for each in results)))
    if results[0].lost_lock is None:
        cells += ["", ""]
    else:
        cells.append(str(sum(bool(each.lost_lock) for each in results)))
        cells.append(f"{median(each.heavy_per_second or 0 for each in results):,.0f}")
    click.echo(f"| {title} | {' | '.join(cells)} |")


@click.command(cls=Benchmark, help=__doc__)
@click.argument("names", nargs=-1, type=click.Choice(list(LOADS)))
@click.option("--seconds", type=Number(1), default=8.0, show_default=True, help="Length of a measurement.")
@click.option("--rounds", type=click.IntRange(1), default=1, show_default=True, help="Measurements per load.")
@click.option("--etcd", "with_etcd", is_flag=True, help="Also measure etcd under the sorted and bulk loads.")
def main(names: tuple[str, ...], seconds: float, rounds: int, with_etcd: bool) -> None:
    click.echo("| load | p50 ms | p99 ms | max ms | failures | elections | peak MiB | lost locks | heavy ops/s |")
    click.echo("| --- " * 9 + "|")
    for name in names or LOADS:
        subjects = {LOADS[name].about: partial(measure_zraft, LOADS[name])}
        if with_etcd and name in ETCD_LOADS:
            subjects["the same on etcd"] = partial(measure_etcd, name)
        results: dict[str, list[Result]] = {title: [] for title in subjects}
        for title in interleaved(list(subjects), rounds):
            results[title].append(subjects[title](seconds))
        for title, measured in results.items():
            print_row(title, measured)


if __name__ == "__main__":
    main()
