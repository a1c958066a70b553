"""The latency of a light client beside heavy loads, each on a new three-node cluster.

The light client holds a lock with a TTL of 3 s, and alternates between a set and a get 50 times a second. Latency is
measured from the scheduled time of each request, so that a stall counts for every request that it delays. The goal is
a p99 under 100 ms, no election and no lost lock. Only `delete` and `revoke` must pause other writes, to be atomic.
Requires Linux.
"""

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

import click
from heavy_loads import ITEMS, LARGE_VALUE, LOADS, TIMEOUT_SECONDS, Load, running
from peers.etcd import Etcd
from rounds import Benchmark, Column, Results, Sample, interleaved, rounds_option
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

COLUMNS = (
    Column("p99, ms", "p99_ms"),
    Column("p50, ms", "p50_ms"),
    Column("max, ms", "max_ms"),
    Column("p50 in the next second, ms", "p50_after_ms"),
    Column("heavy ops/s", "heavy_per_s"),
    Column("peak MiB", "peak_mib", summary=max),
    Column("failures", "failures", summary=sum),
    Column("elections", "elections", summary=sum),
    Column("lost locks", "lost_lock", summary=sum),
)


def probe(requests: Sequence[Callable[[], object]], seconds: float) -> list[float]:
    """Send the requests in turn at a fixed rate. Returns latencies in milliseconds, infinite for failures."""

    def timed(request: Callable[[], object], due: float) -> float:
        try:
            request()
        except ZraftError, OSError:
            return inf
        return (time.monotonic() - due) * 1000

    start, futures = time.monotonic(), []
    with ThreadPoolExecutor(500) as pool:
        for number in range(int(seconds / INTERVAL_SECONDS)):
            due = start + number * INTERVAL_SECONDS
            time.sleep(max(0.0, due - time.monotonic()))
            futures.append(pool.submit(timed, requests[number % len(requests)], due))
    return [future.result() for future in futures]


def summarize(latencies_ms: Sequence[float]) -> Sample:
    ordered = sorted(latencies_ms)
    return {
        "p50_ms": median(ordered),
        "p99_ms": ordered[int(0.99 * (len(ordered) - 1))],
        "max_ms": ordered[-1],
        "failures": ordered.count(inf),
    }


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


def measure_zraft(load: Load, seconds: float) -> Sample:
    with Cluster(chaos=False) as cluster:
        with inherited_memory_limit(load.memory_bytes):
            cluster.start()
        with cluster.client(TIMEOUT_SECONDS) as client:
            client.set("light", "x")
            if load.prepare:
                load.prepare(cluster.endpoints)
            term = term_of(cluster)
            requests = [partial(client.set, "light", "x"), partial(client.get, "light")]
            with suppress(LockLost), Lock(client, "lock", ttl=3) as lock:
                with running(load, cluster.endpoints) as completed:
                    latencies = probe(requests, seconds)
                    rate = completed() / seconds
                afterwards = probe(requests, 1)
                was_lost = lock.lost
        return {
            **summarize(latencies),
            "p50_after_ms": median(afterwards),
            "heavy_per_s": rate,
            "peak_mib": peak_mib([node.pid for node in cluster.nodes.values()]),
            "elections": term_of(cluster) - term,
            "lost_lock": was_lost,
        }


def measure_etcd(name: str, seconds: float) -> Sample:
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
        elections = int(etcd.call("maintenance/status")["raftTerm"]) - term
        return {**summarize(latencies), "elections": elections, "peak_mib": peak_mib(members)}


@click.command(cls=Benchmark, help=__doc__)
@click.argument("names", nargs=-1, type=click.Choice(list(LOADS)))
@click.option("--seconds", type=Number(1), default=8.0, show_default=True, help="Length of a measurement.")
@rounds_option
@click.option("--etcd", "with_etcd", is_flag=True, help="Also measure etcd under the sorted and bulk loads.")
def main(names: tuple[str, ...], seconds: float, rounds: int, with_etcd: bool) -> None:
    results = Results(("load", "store"), COLUMNS, baselines=())
    for name in interleaved(names or list(LOADS), rounds):
        load = LOADS[name]
        results.add((load.about, "zraft"), measure_zraft(load, seconds))
        if with_etcd and name in ETCD_LOADS:
            results.add((load.about, "etcd"), measure_etcd(name, seconds))
    click.echo(results.table())


if __name__ == "__main__":
    main()
