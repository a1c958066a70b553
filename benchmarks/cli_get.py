"""The CPU time of reading one key from the command line, from the start of the process to its exit.

The scripts in bin/ are started with the interpreter from which their virtualenv was created. The floor is a program
that only imports click, msgpack and pyzmq. Bytecode is cached.
"""

import os
import resource
import subprocess
import sys
import time
from contextlib import ExitStack
from pathlib import Path

import click
from checkouts import THIS_CHECKOUT, OtherZraft, against_option, baselines, cache_bytecode, program_in
from peers import need
from peers.etcd import Etcd
from peers.zraft import Zraft
from rounds import Benchmark, Column, Results, interleaved, running, subset_option

COLUMNS = (Column("CPU, ms", "cpu_seconds", 1000), Column("elapsed, ms", "elapsed_seconds", 1000))
FLOOR = "import gc; gc.disable(); import click, msgpack, zmq; gc.freeze()"

Commands = dict[tuple[str, str], list[str | Path]]


def commands_of(name: str, checkout: Path, endpoints: list[str]) -> Commands:
    arguments = ["-e", ",".join(endpoints), "get", "probe"]
    script = program_in(checkout, "zraft-cli")
    python = script.with_name("python").resolve()
    return {
        ("installed", name): [script, *arguments],
        ("bin/", name): [python, checkout / "bin" / "zraft-cli", *arguments],
    }


def measure(command: list[str | Path]) -> dict[str, float]:
    before, began = resource.getrusage(resource.RUSAGE_CHILDREN), time.monotonic()
    done = subprocess.run(command, capture_output=True, text=True, env={**os.environ, "ETCDCTL_API": "3"})
    elapsed_seconds, after = time.monotonic() - began, resource.getrusage(resource.RUSAGE_CHILDREN)
    if done.returncode:
        raise RuntimeError(f"{command[0]} failed: {done.stderr.strip()}")
    cpu_seconds = after.ru_utime + after.ru_stime - before.ru_utime - before.ru_stime
    return {"cpu_seconds": cpu_seconds, "elapsed_seconds": elapsed_seconds}


@click.command(cls=Benchmark, help=__doc__)
@click.option("--rounds", type=click.IntRange(1), default=21, show_default=True, help="Measurements per median.")
@subset_option("--stores", "zraft", "etcd")
@against_option
def main(rounds: int, stores: list[str], against: Path | None) -> None:
    checkouts = {Zraft.name: THIS_CHECKOUT} if "zraft" in stores else {}
    checkouts |= {OtherZraft.name: against} if against else {}
    commands: Commands = {("installed", "floor"): [sys.executable, "-c", FLOOR]}
    results = Results(("program", "store"), COLUMNS, baselines(against))
    with ExitStack() as cleanup:
        zraft = Zraft()
        cleanup.enter_context(running(zraft))
        zraft.writer(10.0)()
        for name, checkout in checkouts.items():
            commands |= commands_of(name, checkout, zraft.cluster.endpoints)
        if "etcd" in stores:
            etcdctl, etcd = need("etcdctl", "etcd-client"), Etcd()
            cleanup.enter_context(running(etcd))
            etcd.writer(10.0)()
            commands["installed", etcd.name] = [etcdctl, "--endpoints", etcd.leader, "get", "probe"]
        cache_bytecode()
        for command in commands.values():
            measure(command)  # fills the cache
        for row in interleaved(list(commands), rounds):
            results.add(row, measure(commands[row]))
    click.echo(results.table())


if __name__ == "__main__":
    main()
