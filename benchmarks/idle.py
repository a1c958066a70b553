"""The CPU time and the wake-ups of three nodes that have no clients.

All stores run at the same time, so that changes in the machine's speed affect them equally. The first figure is the
mean of the three nodes. A wake-up is a voluntary context switch, so it includes each wait for Python's GIL. etcd sends
half as many heartbeats as zraft by default; etcd-tuned has zraft's election timeout.
"""

import time
from contextlib import ExitStack
from pathlib import Path
from statistics import mean

import click
from checkouts import against_option, baselines, others
from failover import STORES
from machine import Activity, thread_activity
from rounds import Benchmark, Column, Results, log, rounds_option, running, subset_option

from zraft.cli.shared.program import Number

SETTLE_SECONDS = 2.0
COLUMNS = (
    Column("CPU, % of a core", "mean_cores", 100, 2),
    Column("leader", "leader_cores", 100, 2),
    Column("follower", "follower_cores", 100, 2),
    Column("wake-ups/s, leader", "leader_wakeups"),
    Column("follower", "follower_wakeups"),
)


def rates(before: dict[str, Activity], after: dict[str, Activity], seconds: float) -> dict[str, Activity]:
    """Return the activity per second of each thread that existed throughout."""
    return {
        name: Activity(*((new - old) / seconds for old, new in zip(before[name], after[name], strict=True)))
        for name in before
        if name in after
    }


def sample_of(nodes: dict[int, dict[str, Activity]], leader: int) -> dict[str, float]:
    totals = {pid: Activity(*map(sum, zip(*threads.values(), strict=True))) for pid, threads in nodes.items()}
    followers = [total for pid, total in totals.items() if pid != leader]
    return {
        "mean_cores": mean(total.cpu_seconds for total in totals.values()),
        "leader_cores": totals[leader].cpu_seconds,
        "follower_cores": mean(total.cpu_seconds for total in followers),
        "leader_wakeups": totals[leader].wakeups,
        "follower_wakeups": mean(total.wakeups for total in followers),
    }


def log_threads(store: str, nodes: dict[int, dict[str, Activity]], leader: int) -> None:
    for pid, threads in nodes.items():
        for name, (cores, wakeups) in threads.items():
            log(f"{store} {'leader' if pid == leader else 'follower'}, {name}: {cores:.2%}, {wakeups:.0f} wake-ups/s")


@click.command(cls=Benchmark, help=__doc__)
@rounds_option
@click.option("--seconds", type=Number(0.1), default=10.0, show_default=True, help="Duration of one measurement.")
@subset_option("--stores", *STORES)
@against_option
@click.option("--threads", is_flag=True, help="Also log the figures of each thread.")
def main(rounds: int, seconds: float, stores: list[str], against: Path | None, threads: bool) -> None:
    results = Results(("store",), COLUMNS, baselines(against))
    subjects = [STORES[name]() for name in stores] + others(against)
    with ExitStack() as cleanup:
        for store in subjects:
            cleanup.enter_context(running(store))
        time.sleep(SETTLE_SECONDS)
        for _ in range(rounds):
            leaders = [store.leader_pid() for store in subjects]
            before = {pid: thread_activity(pid) for store in subjects for pid in store.pids()}
            time.sleep(seconds)
            measured = {pid: rates(before[pid], thread_activity(pid), seconds) for pid in before}
            for store, leader in zip(subjects, leaders, strict=True):
                nodes = {pid: measured[pid] for pid in store.pids()}
                results.add((store.name,), sample_of(nodes, leader))
                if threads:
                    log_threads(store.name, nodes, leader)
    click.echo(results.table())


if __name__ == "__main__":
    main()
