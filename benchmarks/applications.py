"""Jobs beside NATS JetStream, and TTLs, locks, transactions and ranges beside etcd, all from Python clients.

take-1, take-16, take-64: one process, 16 processes, or 64 tasks of one process drain a backlog of empty jobs with
`take().done()`. A NATS worker fetches one message, and waits until its acknowledgment is confirmed.

work-1, work-16, work-64: the same with `Queue.work`, in the versions that have it.

ttl, lock: one blocking caller sets keys with a TTL, or acquires and releases a lock.

compare-and-put, range-20, range-500: 64 tasks share a client. Each range starts at a random key, and its caller reads
every value, because etcd's client creates the entries only then.

same-range-20, same-range-500: the same, but all tasks read one range.

A store that is not installed is skipped.
"""

import asyncio
import json
import sys
import time
from collections.abc import Iterator
from functools import partial
from pathlib import Path
from typing import NamedTuple

import click
import job_load
import machine
from checkouts import against_option, others
from peers import HERE, NotInstalled, need_module
from peers.etcd import Etcd
from peers.nats import Nats
from peers.zraft import Zraft
from rounds import (
    CPU,
    RATE,
    Benchmark,
    Results,
    Sample,
    age_option,
    aged,
    interleaved,
    log,
    rounds_option,
    seconds_option,
    subset_option,
    undisturbed,
)
from workload import Cell, Loaded, measure, run_generator

Store = Zraft | Etcd | Nats


class Load(NamedTuple):
    label: str
    operation: str
    in_flight: int = 1
    processes: int = 1

    @property
    def uses_queue(self) -> bool:
        return self.operation in ("take", "work")


# `work` has the label of `take`, so that the table compares it with the stores that have only `take`.
LOADS = {
    "take-1": Load("jobs, 1 process", "take"),
    "work-1": Load("jobs, 1 process", "work"),
    "take-16": Load("jobs, 16 processes", "take", processes=16),
    "work-16": Load("jobs, 16 processes", "work", processes=16),
    "take-64": Load("jobs, 64 tasks", "take", 64),
    "work-64": Load("jobs, 64 tasks", "work", 64),
    "ttl": Load("set with a TTL, 1 caller", "ttl"),
    "lock": Load("uncontended lock, 1 caller", "lock"),
    "compare-and-put": Load("compare and put, 64 tasks", "compare-and-put", 64),
    "range-20": Load("range of 20 keys, 64 tasks", "range-20", 64),
    "range-500": Load("range of 500 keys, 64 tasks", "range-500", 64),
    "same-range-20": Load("the same range of 20 keys, 64 tasks", "same-range-20", 64),
    "same-range-500": Load("the same range of 500 keys, 64 tasks", "same-range-500", 64),
}
STORES = {"zraft": Zraft, "etcd": Etcd, "nats": Nats}


def installed(names: list[str]) -> Iterator[Store]:
    for name in names:
        try:
            if name == "etcd":
                need_module("pyetcd")
                need_module("aetcd")
            yield STORES[name]()
        except NotInstalled as error:
            log(f"skipping {name}: {error}")


def supports(store: Store, load: Load) -> bool:
    if isinstance(store, Zraft):
        return True
    return load.operation == "take" if isinstance(store, Nats) else not load.uses_queue


def run(store: Store, load: Load, cell: Cell) -> Loaded:
    if isinstance(store, Zraft):
        python = store.python
        arguments = ["zraft", store.cluster.endpoints, cell]
    else:
        python = sys.executable
        arguments = [store.name, [store.leader], cell]
    if load.uses_queue:
        return run_generator([python, HERE / "job_load.py", json.dumps([*arguments, load.processes])], cell)
    return run_generator([python, HERE / "request_load.py", json.dumps(arguments)], cell)


def sample(store: Store, idle_pids: list[int], load: Load, seconds: float, backlog: int) -> Sample:
    """Measure a load. The other stores' idle nodes are not a disturbance, because a retry would have them too."""
    if isinstance(store, Nats):
        asyncio.run(store.top_up(backlog))
    elif load.uses_queue:
        asyncio.run(job_load.top_up(store.cluster.endpoints, backlog))
    began = time.monotonic()
    idle_seconds = machine.cpu_seconds(idle_pids)
    result = measure(store, Cell(load.operation, load.in_flight, seconds / 5, seconds), partial(run, store, load))
    result["others_cores"] -= (machine.cpu_seconds(idle_pids) - idle_seconds) / (time.monotonic() - began)
    return result


@click.command(cls=Benchmark, help=__doc__)
@rounds_option
@seconds_option
@age_option
@subset_option("--loads", *LOADS)
@subset_option("--stores", *STORES)
@click.option("--backlog", type=click.IntRange(1), default=20_000, show_default=True, help="Jobs in the queue.")
@against_option
def main(
    rounds: int, seconds: float, age: float, loads: list[str], stores: list[str], backlog: int, against: Path | None
) -> None:
    chosen = [LOADS[name] for name in loads]
    available = [*installed(stores), *others(against)]
    subjects = [store for store in available if any(supports(store, load) for load in chosen)]
    if not subjects:
        raise click.ClickException("no store can run these loads; change --loads or --stores")
    baselines = tuple(store.name for store in subjects if store.name != Zraft.name)
    results = Results(("load", "store"), (RATE, *CPU), baselines)
    with aged(subjects, age):
        for store in interleaved(subjects, rounds):
            idle_pids = [pid for other in subjects if other is not store for pid in other.pids()]
            for load in filter(partial(supports, store), chosen):
                name = f"{store.name}, `work`" if load.operation == "work" else store.name
                results.add((load.label, name), undisturbed(sample, store, idle_pids, load, seconds, backlog))
    click.echo(results.table())


if __name__ == "__main__":
    main()
