"""One shared Client or AsyncClient, beside etcd's gRPC clients for Python and Go.

etcd's Python clients are etcd-sdk-python for threads and aetcd for asyncio. All connect to the leader.
"""

from collections.abc import Callable
from functools import partial
from pathlib import Path

import click
import python_load
from checkouts import OtherZraft, against_option, others
from peers import need_module
from peers.etcd import Etcd
from peers.zraft import Zraft
from rounds import (
    CPU,
    LATENCY,
    LEADER_CPU,
    RATE,
    Benchmark,
    Results,
    interleaved,
    rounds_option,
    running,
    seconds_option,
    subset_option,
    undisturbed,
)
from workload import Cell, Loaded, measure_with_leader

STORES = {"zraft": Zraft, "etcd": Etcd}
CALLERS = {"1-thread": 1, "64-threads": 64, "256-tasks": 256}
ETCD_PYTHON, ETCD_GO = "etcd (Python)", "etcd (Go)"


def clients_of(store: Zraft | Etcd, is_async: bool) -> dict[str, Callable[[Cell], Loaded]]:
    if isinstance(store, Zraft):
        library = python_load.zraft_tasks if is_async else python_load.zraft_threads
        load = partial(python_load.run, library, store.cluster.endpoints, python=store.python)
        if isinstance(store, OtherZraft):
            return {store.name: load}
        return {"zraft AsyncClient" if is_async else "zraft Client": load}
    if is_async:
        return {ETCD_PYTHON: partial(python_load.run, python_load.etcd_tasks, [store.leader]), ETCD_GO: store.load}
    return {ETCD_PYTHON: partial(python_load.run, python_load.etcd_threads, [store.leader])}


@click.command(cls=Benchmark, help=__doc__)
@rounds_option
@seconds_option
@subset_option("--callers", *CALLERS)
@subset_option("--operations", "put", "get")
@subset_option("--stores", *STORES)
@against_option
def main(
    rounds: int, seconds: float, callers: list[str], operations: list[str], stores: list[str], against: Path | None
) -> None:
    if "etcd" in stores:
        need_module("pyetcd")
        need_module("aetcd")
    baselines = (ETCD_PYTHON, ETCD_GO) if against is None else (OtherZraft.name, ETCD_PYTHON, ETCD_GO)
    results = Results(("operation", "callers", "client"), (RATE, *LATENCY, LEADER_CPU, *CPU), baselines)
    for store in interleaved([STORES[name]() for name in stores] + others(against), rounds):
        with running(store):
            store.fill()
            for operation in operations:
                for kind in callers:
                    cell = Cell(operation, CALLERS[kind], seconds / 5, seconds)
                    for name, load in clients_of(store, kind.endswith("tasks")).items():
                        sample = undisturbed(measure_with_leader, store, cell, load)
                        results.add((operation, kind.replace("-", " "), name), sample)
    click.echo(results.table())


if __name__ == "__main__":
    main()
