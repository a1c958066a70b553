"""What each optional fast path of the client and the gateway gains, on the load for which it exists.

Each is measured beside itself switched off. A path that gains less than 15 % in both rate and CPU time should be
deleted. For the gateway's calls, the server's CPU time is only that of the gateway. `spread` helps only if the nodes
limit the rate, so on a small machine it needs `--quota 0.25`, and therefore root.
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
from quotas import confined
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
OF_CALLS = {"direct": "get", "plain-update": "txn"}
"""The gateway's, with the operations of etcd's Go client. The other loads are functions in `fast_path_load`."""


def program(module: str, without: str | None) -> tuple[str, ...]:
    if without is None:
        return sys.executable, "-m", module
    return sys.executable, str(HERE / "without_fast_path.py"), without, module


def run_load(load: str, without: str | None, settings: Settings, *arguments: str) -> Sample:
    command = [*program("fast_path_load", without), load, json.dumps(settings), *arguments]
    done = subprocess.run(command, cwd=HERE, capture_output=True, text=True)
    if done.returncode:
        raise RuntimeError(f"{load}: {done.stderr.strip()[-300:]}")
    sample: Sample = json.loads(done.stdout)
    return sample


def sample_of(path: str, is_on: bool, seconds: float, quota: float) -> Sample:
    without = None if is_on else path
    if path in OF_THE_CLIENT:
        with running(store := Zraft()), confined(store.pids(), quota):
            settings = Settings(store.cluster.endpoints, store.pids(), seconds, sys.maxsize)
            return run_load(OF_THE_CLIENT[path], without, settings)
    gateway = Gateway()
    gateway.program = program("zraft.cli.etcd", without)
    with running(gateway):
        if path in OF_WATCHES:
            settings = Settings(gateway.cluster.endpoints, gateway.pids(), seconds, sys.maxsize)
            return run_load(OF_WATCHES[path], None, settings, gateway.leader.removeprefix("http://"))
        gateway.fill()
        gateway.client_options["connections"] = TASKS
        sample = measure(gateway, Cell(OF_CALLS[path], TASKS, 0.2, seconds))
        own_seconds = sample["server_cpu_s"][gateway.processes[0].pid]
        return sample | {"nodes_cpu_s_per_1000": 1000 * own_seconds / sample["total"]}


@click.command(cls=Benchmark, help=__doc__)
@rounds_option
@click.option("--seconds", type=Number(0.1), default=1.0, show_default=True, help="Duration of one measurement.")
@click.option("--quota", type=Number(0), default=0, help="Cores for each node, in the loads of the client.")
@subset_option("--paths", *OF_THE_CLIENT, *OF_CALLS, *OF_WATCHES)
def main(rounds: int, seconds: float, quota: float, paths: list[str]) -> None:
    cache_bytecode()
    results = Results(("fast path", "switched"), (RATE, *CPU), ("off",))
    for path in paths:
        for state in interleaved(["on", "off"], rounds):
            results.add((path, state), sample_of(path, state == "on", seconds, quota))
    click.echo(results.table())


if __name__ == "__main__":
    main()
