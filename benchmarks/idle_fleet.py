"""What idle clients cost: each registers a key with a lease of 10 s, and watches a key that does not change.

The clients are AsyncClients or etcd's Go clients, each with its own connections. They start at random times, because
clients that start together also renew together, which is cheaper. Each measurement has new nodes, and only one store
runs at a time. Server CPU and log syncs are sums over the three nodes.
"""

import json
import math
import subprocess
import time
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager
from pathlib import Path

import click
from checkouts import against_option, baselines, others
from machine import cpu_seconds
from peers import HERE
from peers.etcd import Etcd
from peers.zraft import Zraft
from rounds import Benchmark, Column, Results, interleaved, list_option, rounds_option, running, subset_option

from zraft.bench import cpu
from zraft.cli.shared.program import Number

TTL = 10
CLIENTS_PER_PROCESS = 250  # a saturated process would send its requests late and in bursts
CHECK_SECONDS = 60
STORES = {"zraft": Zraft, "etcd": Etcd}
COLUMNS = (
    Column("server CPU, cores", "server_cores", decimals=3),
    Column("leader", "leader_cores", decimals=3),
    Column("client CPU, cores", "client_cores", decimals=3),
    Column("log syncs/s", "syncs_per_s"),
    Column("lost leases", "lost", summary=sum),
)

Fleet = list[subprocess.Popen[str]]


def generator(store: Zraft | Etcd, clients: int, ttl: int, ramp_up: float) -> list[str]:
    if isinstance(store, Etcd):
        return store.generator(op="idle", connections=clients, ttl=ttl, warmup=ramp_up)
    arguments = json.dumps([store.cluster.endpoints, clients, ttl, ramp_up])
    return [store.python, str(HERE / "idle_fleet_load.py"), arguments]


@contextmanager
def idling(store: Zraft | Etcd, clients: int, ttl: int, ramp_up: float) -> Iterator[Fleet]:
    """Run the clients during the block, which begins once all are registered."""
    processes = math.ceil(clients / CLIENTS_PER_PROCESS)
    with ExitStack() as cleanup:
        fleet = []
        for number in range(processes):
            command = generator(store, len(range(number, clients, processes)), ttl, ramp_up)
            process = subprocess.Popen(command, stdin=subprocess.PIPE, stdout=subprocess.PIPE, text=True)
            fleet.append(cleanup.enter_context(process))
            cleanup.callback(process.kill)
        if not all(process.stdout and process.stdout.readline() for process in fleet):
            raise RuntimeError(f"{store.name}: the clients did not start; see their error above")
        yield fleet


def finish(fleet: Fleet) -> int:
    """End the clients, and return how many have lost their lease. Raises RuntimeError if a watch has failed."""
    try:
        return sum(int(process.communicate(timeout=CHECK_SECONDS)[0]) for process in fleet)
    except subprocess.TimeoutExpired, ValueError:
        raise RuntimeError("an idle client failed, or its watch missed a change; retry on an idle machine") from None


def cost(store: Zraft | Etcd, fleet: Fleet, seconds: float) -> dict[str, float]:
    groups = {
        "server_cores": store.pids(),
        "leader_cores": [store.leader_pid()],
        "client_cores": [process.pid for process in fleet],
    }

    def read_cpu() -> dict[str, float]:
        used = {name: cpu_seconds(pids) for name, pids in groups.items()}
        return {**used, "others_cores": cpu.of_machine() - used["server_cores"] - used["client_cores"]}

    # In this order, serving the metrics does not count as CPU time.
    before = {"syncs_per_s": store.log_syncs(), **read_cpu()}
    time.sleep(seconds)
    after = {**read_cpu(), "syncs_per_s": store.log_syncs()}
    return {name: (after[name] - before[name]) / seconds for name in before}


@click.command(cls=Benchmark, help=__doc__, context_settings={"show_default": True})
@rounds_option
@click.option("--seconds", type=Number(0.1), default=5.0, help="Duration of one measurement.")
@click.option("--ramp-up", type=Number(0), default=10.0, help="Seconds within which the clients start.")
@list_option("--clients", click.IntRange(1), (100, 1000))
@subset_option("--stores", *STORES)
@against_option
def main(
    rounds: int, seconds: float, ramp_up: float, clients: list[int], stores: list[str], against: Path | None
) -> None:
    results = Results(("clients", "store"), COLUMNS, baselines(against))
    for store in interleaved([STORES[name]() for name in stores] + others(against), rounds):
        for count in clients:
            with running(store), idling(store, count, TTL, ramp_up) as fleet:
                time.sleep(TTL / 3)  # until the last client has begun to renew
                results.add((f"{count:,}", store.name), {**cost(store, fleet, seconds), "lost": finish(fleet)})
    click.echo(results.table())


if __name__ == "__main__":
    main()
