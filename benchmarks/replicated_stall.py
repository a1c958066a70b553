"""How long a busy replica of `Replicated` is blocked when another process opens the object.

The stall is the most CPU time that the replica's process uses from the start of one call to the start of the next, so
other load on the machine hardly affects it. The state has small records. A checkpoint is shown for comparison.
"""

import multiprocessing
import time
from dataclasses import dataclass, field
from itertools import product
from typing import Any

import click
from rounds import Benchmark, Column, Results, Sample, interleaved, rounds_option

from zraft import Client
from zraft.local.cluster import Cluster
from zraft.recipes import Replicated, command
from zraft.recipes.replicated.machine.model import Model

MIB = 1024 * 1024
SAMPLE_RECORDS = 1000
PAUSE_SECONDS = 0.05
TIMEOUT_SECONDS = 120
COLUMNS = (
    Column("stall, s", "stall", decimals=2),
    Column("checkpoint, s", "checkpoint", decimals=2),
    Column("records", "records"),
)


@dataclass
class Invoice:
    customer: str
    amount: int
    is_paid: bool


RECORDS = {"dataclasses": Invoice, "dictionaries": dict}


@dataclass
class Books:
    invoices: dict[str, Invoice | dict[str, Any]] = field(default_factory=dict)

    @command
    def fill(self, kind: str, count: int) -> None:
        for number in range(count):
            record = RECORDS[kind](customer=f"customer {number:06}", amount=1000, is_paid=False)
            self.invoices[f"invoice {number:06}"] = record


def records_in(mib: float, kind: str) -> int:
    sample = Books()
    sample.fill(kind, SAMPLE_RECORDS)
    return round(mib * MIB * SAMPLE_RECORDS / len(Model(Books).encode(sample)))


def open_and_close(endpoints: list[str], name: str) -> None:
    with Client(endpoints, TIMEOUT_SECONDS) as client:
        Replicated(client, name, Books).close()


def measure(endpoints: list[str], kind: str, count: int) -> Sample:
    """Return the CPU seconds of the longest stall during an opening, and of a checkpoint."""
    name = f"{count} {kind}"
    with Client(endpoints, TIMEOUT_SECONDS) as client, Replicated(client, name, Books, checkpoint_every=10**6) as books:
        books.call.fill(kind, count)
        books.checkpoint()  # which may coincide with a checksum
        opener = multiprocessing.get_context("spawn").Process(
            target=open_and_close, args=(endpoints, name), daemon=True
        )
        opener.start()
        stall = 0.0
        while opener.is_alive():
            started = time.process_time()
            books.call.fill(kind, 1)
            time.sleep(PAUSE_SECONDS)
            stall = max(stall, time.process_time() - started)
        if opener.exitcode:
            raise click.ClickException("the second process could not open the object")
        started = time.process_time()
        books.checkpoint()
        return {"stall": stall, "checkpoint": time.process_time() - started, "records": count}


@click.command(cls=Benchmark, help=__doc__)
@click.option("--mib", type=click.FloatRange(0.01), multiple=True, default=(1, 4, 16), help="A size of the state.")
@rounds_option
def main(mib: tuple[float, ...], rounds: int) -> None:
    results = Results(("state", "MiB"), COLUMNS, baselines=())
    for kind, size in interleaved(list(product(RECORDS, mib)), rounds):
        with Cluster(nodes=1) as cluster:
            cluster.start()
            results.add((kind, f"{size:g}"), measure(cluster.endpoints, kind, records_in(size, kind)))
    click.echo(results.table())


if __name__ == "__main__":
    main()
