"""Interleaved rounds of measurements, and Markdown tables of their medians."""

import resource
import signal
import sys
import time
from collections.abc import Callable, Iterator, Mapping, Sequence
from contextlib import ExitStack, contextmanager
from statistics import median
from typing import Any, NamedTuple

import click
from machine import QUIET_CORES, data_directory, is_in_memory
from peers import NotInstalled, Peer

from zraft import ZraftError
from zraft.cli.shared.program import Number

Row = tuple[str, ...]
Sample = Mapping[str, Any]

MAX_ATTEMPTS = 4

rounds_option = click.option(
    "--rounds", type=click.IntRange(1), default=5, show_default=True, help="Measurements per median."
)
seconds_option = click.option(
    "--seconds", type=Number(0.1), default=2.0, show_default=True, help="Duration of one measurement."
)
age_option = click.option(
    "--age", type=Number(0), default=30.0, show_default=True, help="Seconds for which the nodes run beforehand."
)


def list_option(name: str, kind: click.ParamType[Any], default: Sequence[object]) -> Callable[[Any], Any]:
    """Return an option that takes comma-separated values."""

    def split(context: click.Context, parameter: click.Parameter, text: str) -> list[Any]:
        return [kind.convert(word.strip(), parameter, context) for word in text.split(",")]

    return click.option(name, default=",".join(map(str, default)), show_default=True, metavar="LIST", callback=split)


def subset_option(name: str, *choices: str) -> Callable[[Any], Any]:
    return list_option(name, click.Choice(choices), choices)


class Benchmark(click.Command):
    """A command that stops its servers on SIGTERM, and reports a missing program or a failed load in one line."""

    def invoke(self, context: click.Context) -> None:
        # The servers have their own sessions, so only our `finally` blocks can stop them.
        signal.signal(signal.SIGTERM, lambda number, frame: sys.exit(128 + number))
        _, limit = resource.getrlimit(resource.RLIMIT_NOFILE)
        resource.setrlimit(resource.RLIMIT_NOFILE, (limit, limit))  # 1,000 connections exceed the usual soft limit
        try:
            super().invoke(context)
        except (NotInstalled, RuntimeError, TimeoutError, ZraftError) as error:
            raise click.ClickException(str(error)) from None


def log(text: str) -> None:
    click.echo(f"{time.strftime('%H:%M:%S')} {text}", err=True)


@contextmanager
def running(store: Peer) -> Iterator[None]:
    """Run a new, empty cluster during the block."""
    try:
        store.start()
        yield
    finally:
        with _sigterm_deferred():
            store.stop()


@contextmanager
def aged(stores: Sequence[Peer], seconds: float) -> Iterator[None]:
    """Run all stores during the block, after filling them and waiting. A new node has no background work yet."""
    with ExitStack() as cleanup:
        for store in stores:
            cleanup.enter_context(running(store))
            store.fill()
        log(f"letting the nodes run for {seconds:g} s")
        time.sleep(seconds)
        yield


@contextmanager
def _sigterm_deferred() -> Iterator[None]:
    """Delay SIGTERM until the block ends, so that it cannot interrupt a cleanup."""
    received: list[int] = []
    previous = signal.signal(signal.SIGTERM, lambda number, frame: received.append(number))
    try:
        yield
    finally:
        signal.signal(signal.SIGTERM, previous)
        if received:
            signal.raise_signal(signal.SIGTERM)


def interleaved[Subject](subjects: Sequence[Subject], rounds: int) -> Iterator[Subject]:
    """Yield each subject once per round, in rotating order, so that changes in the machine's speed affect all."""
    for number in range(rounds):
        log(f"round {number + 1} of {rounds}")
        first = number % len(subjects)
        yield from (*subjects[first:], *subjects[:first])


def is_disturbed(sample: Sample) -> bool:
    """Return whether other processes, or other guests of a virtual machine's host, took too much CPU time."""
    return bool(sample.get("others_cores", 0.0) > QUIET_CORES)


def undisturbed(measure: Callable[..., Sample], *arguments: object) -> Sample:
    """Repeat a disturbed measurement, whatever its result. The last attempt counts even if it is disturbed too."""
    for _ in range(MAX_ATTEMPTS - 1):
        sample = measure(*arguments)
        if sample["errors"] or not is_disturbed(sample):
            return sample
        log(f"other processes used {sample['others_cores']:.2f} cores; measuring again")
    return measure(*arguments)


class Column(NamedTuple):
    heading: str
    field: str
    scale: float = 1
    decimals: int = 0
    min_operations: int = 0
    """The column stays empty for measurements with fewer operations."""
    summary: Callable[[list[float]], float] = median
    """Combines the rounds. Use `sum` for failures, because a median would hide a rare one."""

    def format(self, value: float) -> str:
        return f"{value * self.scale:,.{self.decimals}f}"


RATE = Column("ops/s", "ops_per_s")
LATENCY = (Column("p50, ms", "p50_us", 1e-3, 2), Column("p99, ms", "p99_us", 1e-3, 2, min_operations=100))
LEADER_CPU = Column("leader CPU, µs/op", "leader_cpu_s_per_1000", 1000)
CPU = (
    Column("server CPU, µs/op", "nodes_cpu_s_per_1000", 1000),
    Column("client CPU, µs/op", "client_cpu_s_per_1000", 1000),
)


class Results:
    """Samples by row. A row's last label names the subject, and the others name the load.

    The first column also shows its range, and its ratio to each subject in `baselines` under the same load.
    """

    def __init__(self, labels: Row, columns: Sequence[Column], baselines: Row = ("etcd",)) -> None:
        self._labels, self._columns, self._baselines = labels, columns, baselines
        self._samples: dict[Row, list[Sample]] = {}

    def add(self, row: Row, sample: Sample) -> None:
        name, first = ", ".join(row), self._columns[0]
        if sample.get("errors") or not sample.get(first.field):
            raise click.ClickException(
                f"{name}: requests failed or timed out, or the leader changed; retry on an idle machine"
            )
        self._samples.setdefault(row, []).append(sample)
        warning = f" (other processes used {sample['others_cores']:.2f} cores)" if is_disturbed(sample) else ""
        log(f"{name}: {first.heading} = {first.format(sample[first.field])}{warning}")

    def values(self, row: Row, column: Column) -> list[float]:
        return [sample[column.field] for sample in self._samples.get(row, []) if column.field in sample]

    def table(self) -> str:
        first, *others = (column.heading for column in self._columns)
        headings = [*self._labels, first, "range", *(f"ratio to {name}" for name in self._baselines), *others]
        rule = ["---" if heading in self._labels else "---:" for heading in headings]
        loads = [row[:-1] for row in self._samples]
        rows = sorted(self._samples, key=lambda row: loads.index(row[:-1]))
        table = "\n".join(f"| {' | '.join(line)} |" for line in (headings, rule, *map(self._cells, rows)))
        return "\n\n".join([table, *self._warnings()])

    def _warnings(self) -> Iterator[str]:
        """Yield the reasons to distrust the table. They are printed with it, so that a copy includes them."""
        for row, samples in self._samples.items():
            if disturbed := sum(map(is_disturbed, samples)):
                yield f"Warning: {', '.join(row)}: other processes were busy in {disturbed} of {len(samples)} rounds."
        if is_in_memory(data_directory()):
            yield f"Warning: {data_directory()} is in memory, where fsync costs nothing; set ZRAFT_BENCHMARKS_DIR."

    def _cells(self, row: Row) -> list[str]:
        first = self._columns[0]
        values = self.values(row, first)
        baselines = [self.values((*row[:-1], name), first) for name in self._baselines]
        spread = f"{first.format(min(values))} to {first.format(max(values))}"
        ratios = [f"{median(values) / median(baseline):.2f}" if baseline else "-" for baseline in baselines]
        summaries = [self._summary(row, column) for column in self._columns]
        return [*row, summaries[0], spread, *ratios, *summaries[1:]]

    def _summary(self, row: Row, column: Column) -> str:
        values = self.values(row, column)
        operations = min(sample.get("total", 0) for sample in self._samples[row])
        return column.format(column.summary(values)) if values and operations >= column.min_operations else "-"
