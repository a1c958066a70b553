#!/usr/bin/env python3
"""Compares zraft with other stores on this machine.

    .venv/bin/python benchmarks/run.py                        all that are installed, 5 rounds; table, JSON
    .venv/bin/python benchmarks/run.py --quick --only zraft,etcd
    .venv/bin/python benchmarks/run.py --show results/*.json

A round measures each store once, so that changes in the machine's speed affect all of them. README.md says how to
install the stores, what is measured, and how to interpret the results.
"""

from __future__ import annotations

import datetime
import json
import subprocess
from pathlib import Path
from typing import Any

import click
import machine
import table
from peers import NotInstalled, Peer, etcd, pysyncobj, redis, zookeeper, zraft
from rounds import Benchmark, log, running
from workload import KEYS, Cell, measure

IN_FLIGHT = (1, 16, 64, 256)
ROUNDS = 5
PEERS = (zraft.Zraft, etcd.Etcd, zookeeper.ZooKeeper, pysyncobj.Synced, pysyncobj.Unsynced, redis.Redis)


class Pace:
    """The duration of each measurement, and the concurrency levels to measure."""

    def __init__(self, quick: bool, in_flight: tuple[int, ...]) -> None:
        self.warm_up_s, self.duration_s = (0.5, 1.5) if quick else (1.0, 5.0)
        self.in_flight = in_flight or ((1, 64) if quick else IN_FLIGHT)
        self.settle_s = 1.0 if quick else 4.0


def measure_peer(peer: Peer, pace: Pace) -> tuple[list[dict[str, Any]], dict[str, Any]]:
    """Measure one store. Return its table cells and the memory usage of its nodes."""
    with running(peer):
        empty_mib = machine.memory_mib(peer.pids())
        peer.fill()
        for operation in peer.operations:
            peer.load(Cell(operation, 64, 0.0, pace.settle_s))  # lets the heap grow and the JIT warm up
        cells = []
        for operation in peer.operations:
            for in_flight in pace.in_flight:
                machine.wait_until_quiet()
                cell = measure(peer, Cell(operation, in_flight, pace.warm_up_s, pace.duration_s))
                cells.append(cell)
                disturbed = "" if table.is_clean(cell) else f" (others used {cell['others_cores']:.2f} cores)"
                log(f"{peer.name}: {operation} x {in_flight}: {cell['ops_per_s']:,.0f}/s{disturbed}")
        return cells, {"empty_mib": empty_mib, "loaded_mib": machine.memory_mib(peer.pids())}


def measure_round(peers: list[Peer], pace: Pace) -> dict[str, Any]:
    """Measure every store once. If one fails, the others are still measured."""
    found: dict[str, Any] = {"cells": [], "memory": {}, "yardsticks": machine.yardsticks(), "errors": []}
    for peer in peers:
        try:
            cells, found["memory"][peer.name] = measure_peer(peer, pace)
            found["cells"] += cells
        except Exception as error:
            log(f"{peer.name} failed: {type(error).__name__}: {error}")
            found["errors"].append(f"{peer.name}: {type(error).__name__}: {error}")
    return found


def chosen(only: str) -> list[Peer]:
    """Return the stores in `only`, or all that are installed."""
    known = {peer.name: peer for peer in PEERS}
    names = [name.strip() for name in only.split(",") if name.strip()] or list(known)
    unknown = [name for name in names if name not in known]
    if unknown:
        raise click.UsageError(f"no such store: {', '.join(unknown)}; there are {', '.join(known)}")
    peers = []
    for name in names:
        try:
            peer = known[name]()
            peer.version()
            peers.append(peer)
        except (NotInstalled, OSError, subprocess.CalledProcessError) as error:
            if only:
                raise click.UsageError(f"{name}: {error}") from None
            log(f"skipping {name}: {error}")
    return peers


def numbers(context: click.Context, parameter: click.Parameter, value: str) -> tuple[int, ...]:
    try:
        found = tuple(int(word) for word in value.split(",") if word.strip())
    except ValueError:
        raise click.BadParameter(f"expected comma-separated integers, got {value!r}") from None
    if any(number < 1 for number in found):
        raise click.BadParameter("expected positive integers")
    return found


@click.command(cls=Benchmark, context_settings={"help_option_names": ["-h", "--help"]})
@click.option("--quick", is_flag=True, help="Run one short round as a smoke test.")
@click.option("--rounds", type=click.IntRange(min=1), metavar="N", help=f"[default: {ROUNDS}; 1 if --quick]")
@click.option("--only", default="", metavar="LIST", help="Comma-separated stores to measure.")
@click.option(
    "--in-flight",
    callback=numbers,
    default="",
    metavar="LIST",
    help="Comma-separated numbers of concurrent operations.  [default: 1,16,64,256]",
)
@click.option(
    "--keys",
    type=click.IntRange(min=1),
    default=KEYS,
    show_default=True,
    metavar="N",
    help="Number of keys. Each operation picks one at random.",
)
@click.option("--output", type=click.Path(path_type=Path, dir_okay=False), metavar="FILE.json",
              help="[default: benchmarks/results/<date>.json]")  # fmt: skip
@click.option("--show", is_flag=True, help="Print the combined results of the FILEs instead of measuring.")
@click.argument("files", nargs=-1, type=click.Path(path_type=Path, exists=True), metavar="[FILE.json]...")
def main(
    quick: bool, rounds: int | None, only: str, in_flight: tuple[int, ...], keys: int, output: Path | None, show: bool,
    files: tuple[Path, ...],
) -> None:  # fmt: skip
    """Compare zraft with other stores on this machine, and print the medians as a table."""
    if show != bool(files):
        raise click.UsageError("--show and the FILEs that it shows go together")
    if show:
        documents = [json.loads(file.read_text()) for file in files]
        click.echo(table.render(documents))
        return
    pace = Pace(quick, in_flight)
    peers = chosen(only)
    for peer in peers:
        peer.keys = keys
    now = datetime.datetime.now()
    path = output or Path(__file__).parent / "results" / f"{now:%Y-%m-%d-%H%M}.json"
    path.parent.mkdir(parents=True, exist_ok=True)
    about = {peer.name: {"version": peer.version(), "about": peer.about} for peer in peers}
    document = {"date": f"{now:%Y-%m-%d %H:%M}", "quick": quick, "keys": keys, "machine": machine.describe()}
    document["peers"] = about
    document["rounds"] = []
    for number in range(rounds or (1 if quick else ROUNDS)):
        log(f"round {number + 1}")
        document["rounds"].append(measure_round(peers, pace))
        path.write_text(json.dumps(document, indent=1))
    click.echo(table.render([document]))
    log(f"written to {path}")


if __name__ == "__main__":
    main()
