"""The tasks of Django, Celery and Dramatiq on zraft, beside a store that each framework commonly uses.

Each framework's own worker command runs empty tasks, with the same concurrency on both stores. The peers are a single
Redis with `appendfsync always`, and django-tasks-db on a single PostgreSQL. So they sync every write too, but do not
replicate it, whereas zraft has three nodes. The delay lasts from enqueueing one task until an idle worker starts it.
"""

from collections.abc import Iterator
from contextlib import contextmanager
from importlib import import_module

import click
from checkouts import cache_bytecode
from peers.zraft import Zraft
from rounds import Benchmark, Column, Results, interleaved, rounds_option, running, subset_option

COLUMNS = (
    Column("tasks/s", "tasks_per_s"),
    Column("enqueues/s", "enqueue_per_s"),
    Column("delay, ms", "delay_ms", 1, 1),
)


@contextmanager
def zraft_endpoints() -> Iterator[str]:
    with running(store := Zraft()):
        yield ",".join(store.cluster.endpoints)


@click.command(cls=Benchmark, help=__doc__)
@rounds_option
@subset_option("--frameworks", "django", "celery", "dramatiq")
@click.option("--tasks", type=click.IntRange(1), default=500, show_default=True, help="Tasks in the backlog.")
def main(rounds: int, frameworks: list[str], tasks: int) -> None:
    cache_bytecode()
    results = Results(("framework", "store"), COLUMNS, ())
    for name in frameworks:
        load = import_module(f"framework_loads.{name}")
        for kind in interleaved(["zraft", "peer"], rounds):
            with zraft_endpoints() if kind == "zraft" else load.peer() as address:
                results.add((name, kind if kind == "zraft" else load.PEER), load.measure(kind, address, tasks))
    click.echo(results.table())


if __name__ == "__main__":
    main()
