"""One shared Client or AsyncClient, beside etcd's gRPC clients for Python and Go.

etcd's Python clients are etcd-sdk-python for threads and aetcd for asyncio. All connect to the leader.
"""

from __future__ import annotations

from collections.abc import Callable
from functools import partial

import click
import python_load
from peers import need_module
from peers.etcd import Etcd
from peers.zraft import Zraft
from rounds import (
    CPU,
    LATENCY,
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
from workload import Cell, Loaded, measure

STORES = {"zraft": Zraft, "etcd": Etcd}
CALLERS = {"1-thread": 1, "64-threads": 64, "256-tasks": 256}
ETCD_PYTHON, ETCD_GO = "etcd (Python)", "etcd (Go)"


def clients_of(store: Zraft | Etcd, is_async: bool) -> dict[str, Callable[[Cell], Loaded]]:
    if isinstance(store, Zraft):
        if is_async:
            return {"zraft AsyncClient": partial(python_load.run, python_load.zraft_tasks, store.cluster.endpoints)}
        return {"zraft Client": partial(python_load.run, python_load.zraft_threads, store.cluster.endpoints)}
    if is_async:
        return {ETCD_PYTHON: partial(python_load.run, python_load.etcd_tasks, [store.leader]), ETCD_GO: store.load}
    return {ETCD_PYTHON: partial(python_load.run, python_load.etcd_threads, [store.leader])}


@click.command(cls=Benchmark, help=__doc__)
@rounds_option
@seconds_option
@subset_option("--callers", *CALLERS)
@subset_option("--operations", "put", "get")
@subset_option("--stores", *STORES)
def main(rounds: int, seconds: float, callers: list[str], operations: list[str], stores: list[str]) -> None:
    if "etcd" in stores:
        need_module("pyetcd")
        need_module("aetcd")
    results = Results(("operation", "callers", "client"), (RATE, *LATENCY, *CPU), (ETCD_PYTHON, ETCD_GO))
    for store in interleaved([STORES[name]() for name in stores], rounds):
        with running(store):
            store.fill()
            for operation in operations:
                for kind in callers:
                    cell = Cell(operation, CALLERS[kind], seconds / 5, seconds)
                    for name, load in clients_of(store, kind.endswith("tasks")).items():
                        results.add((operation, kind.replace("-", " "), name), undisturbed(measure, store, cell, load))
    click.echo(results.table())


if __name__ == "__main__":
    main()
