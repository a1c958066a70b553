"""The rate and the CPU time of every feature, through each interface, with small and large inputs.

A `Client` has one caller. An `AsyncClient` has 64 tasks, except for loads that count the keys or changes of one call.
The gateway is loaded by etcd's Go client from 64 connections, and is skipped without it; its CPU time counts as the
server's. Values have 256 bytes unless a row says otherwise. Each group of loads gets a new cluster in each round.
"""

import json
import subprocess
from pathlib import Path

import click
from checkouts import OtherZraft, against_option, cache_bytecode, others
from feature_loads.run import GROUPS
from feature_loads.scene import TASKS, Settings
from gateway import OtherGateway
from peers import HERE, NotInstalled
from peers.gateway import Gateway
from peers.zraft import Zraft
from rounds import CPU, Benchmark, Column, Results, Sample, interleaved, log, rounds_option, running, subset_option
from workload import Cell, measure

from zraft.cli.shared.program import Number

COLUMNS = (Column("items/s", "ops_per_s"), *(column._replace(decimals=1) for column in CPU))
GATEWAY_LOADS = {
    "put": "set",
    "get": "get",
    "txn": "txn with 1 put",
    "list-20": "list of 20",
    "list-500": "list of 500",
}

Measurement = tuple[str, str, Sample]
"""The label of a load, its interface, and its result."""


def through_clients(store: Zraft, group: str, seconds: float, large: int) -> list[Measurement]:
    with running(store):
        settings = Settings(store.cluster.endpoints, store.pids(), seconds, large)
        command = [store.python, "-m", "feature_loads.run", group, json.dumps(settings)]
        done = subprocess.run(command, cwd=HERE, capture_output=True, text=True)
    if done.returncode:
        raise RuntimeError(f"{store.name}, {group}: {done.stderr.strip()[-300:]}")
    return [json.loads(line) for line in done.stdout.splitlines()]


def through_gateway(checkout: Path | None, seconds: float) -> list[Measurement]:
    try:
        store = Gateway() if checkout is None else OtherGateway(checkout)
    except NotInstalled as error:
        log(f"skipping the gateway: {error}")
        return []
    with running(store):
        store.fill()
        store.client_options["connections"] = TASKS
        # The client counts only calls that end in time, and 64 large lists take a while.
        cells = {label: Cell(name, TASKS, 0.2, max(1, seconds)) for name, label in GATEWAY_LOADS.items()}
        return [(label, "gateway", measure(store, cell)) for label, cell in cells.items()]


@click.command(cls=Benchmark, help=__doc__)
@rounds_option
@click.option("--seconds", type=Number(0.01), default=0.5, show_default=True, help="Duration of one measurement.")
@click.option("--large", type=click.IntRange(1001), default=100_000, show_default=True, help="Keys of a large input.")
@subset_option("--groups", *GROUPS, "gateway")
@against_option
def main(rounds: int, seconds: float, large: int, groups: list[str], against: Path | None) -> None:
    cache_bytecode()
    results = Results(("item", "interface", "store"), COLUMNS, () if against is None else (OtherZraft.name,))
    for group in groups:
        for store in interleaved([Zraft(), *others(against)], rounds):
            if group == "gateway":
                measurements = through_gateway(against if isinstance(store, OtherZraft) else None, seconds)
            else:
                measurements = through_clients(store, group, seconds, large)
            for label, interface, sample in measurements:
                results.add((label, interface, store.name), sample)
    click.echo(results.table())


if __name__ == "__main__":
    main()
