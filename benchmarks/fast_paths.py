"""What each optional fast path of the client and the gateway gains, on the load for which it exists.

Each is measured beside itself switched off. A path that gains less than 15 % in both rate and CPU time should be
deleted. For `spread`, the server's CPU time is only that of the leader, which the path relieves.
"""

import json
import subprocess
import sys

import click
from checkouts import cache_bytecode
from feature_loads.scene import TASKS, Settings
from peers import HERE
from peers.gateway import Gateway
from peers.zraft import Zraft
from rounds import CPU, RATE, Benchmark, Results, Sample, interleaved, rounds_option, running, subset_option
from workload import Cell, measure

from zraft.cli.shared.program import Number

OF_THE_CLIENT = {
    "write-batches": "puts",
    "term-check": "serial_gets",
    "spread": "gets_of_many_clients",
    "deferred-pages": "ranges",
    "shared-streams": "equal_watches",
    "turns": "contended_transactions",
}
OF_WATCHES = {"shared-feed": "new_watches", "progress-scan": "progress_requests"}
OF_CALLS = {"direct": "get", "plain-update": "txn", "shared-timers": "get"}
"""The gateway's, with the operations of etcd's Go client. The other loads are functions in `fast_path_loads.run`."""


def program(module: str, without: str | None) -> tuple[str, ...]:
    if without is None:
        return sys.executable, "-m", module
    return sys.executable, str(HERE / "fast_path_loads/without.py"), without, module


def run_load(load: str, without: str | None, settings: Settings, *arguments: str) -> Sample:
    command = [*program("fast_path_loads.run", without), load, json.dumps(settings), *arguments]
    done = subprocess.run(command, cwd=HERE, capture_output=True, text=True)
    if done.returncode:
        raise RuntimeError(f"{load}: {done.stderr.strip()[-300:]}")
    sample: Sample = json.loads(done.stdout)
    return sample


def sample_of(path: str, is_on: bool, seconds: float) -> Sample:
    without = None if is_on else path
    if path in OF_THE_CLIENT:
        with running(store := Zraft()):
            pids = [store.leader_pid()] if path == "spread" else store.pids()
            return run_load(OF_THE_CLIENT[path], without, Settings(store.cluster.endpoints, pids, seconds, sys.maxsize))
    gateway = Gateway()
    gateway.program = program("zraft.cli.etcd", without)
    with running(gateway):
        if path in OF_WATCHES:
            settings = Settings(gateway.cluster.endpoints, gateway.pids(), seconds, sys.maxsize)
            return run_load(OF_WATCHES[path], None, settings, gateway.leader.removeprefix("http://"))
        gateway.fill()
        gateway.client_options["connections"] = TASKS
        return measure(gateway, Cell(OF_CALLS[path], TASKS, 0.2, seconds))


@click.command(cls=Benchmark, help=__doc__)
@rounds_option
@click.option("--seconds", type=Number(0.1), default=1.0, show_default=True, help="Duration of one measurement.")
@subset_option("--paths", *OF_THE_CLIENT, *OF_CALLS, *OF_WATCHES)
def main(rounds: int, seconds: float, paths: list[str]) -> None:
    cache_bytecode()
    results = Results(("fast path", "switched"), (RATE, *CPU), ("off",))
    for path in paths:
        for state in interleaved(["on", "off"], rounds):
            results.add((path, state), sample_of(path, state == "on", seconds))
    click.echo(results.table())


if __name__ == "__main__":
    main()
