"""What a child process of `Queue.work` costs, and how fast workers recover.

child: the time until a child process has done its first job, beyond what a thread takes, and the memory that the child
shares with no other process.

recovery: 200 jobs of 2 s run at once, with a `ttl` of 2 s. Then their worker is killed beside an idle one, or all nodes
are frozen for 4 s. The time counts from the kill, or from the end of the outage, until all jobs are done.
"""

import json
import os
import re
import secrets
import signal
import subprocess
import time
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager
from pathlib import Path
from typing import Any

import click
from checkouts import against_option, cache_bytecode, others
from peers import HERE
from peers.zraft import Zraft
from rounds import (
    Benchmark,
    Column,
    Results,
    Sample,
    interleaved,
    rounds_option,
    running,
    subset_option,
)

from zraft import Client
from zraft.local.cluster import eventually
from zraft.recipes import Queue

TTL_SECONDS = 2
INTERRUPTED_JOBS = 200
PATIENCE_SECONDS = 60


class Scene:
    """A new queue in one version's cluster."""

    def __init__(self, store: Zraft, client: Client, jobs: int, **options: Any) -> None:
        self._store, self._options = store, options
        self._name = secrets.token_hex(4)
        self.queue = Queue(client, self._name)
        for left in range(jobs, 0, -100):
            client.txn([], [self.queue.put_operation("") for _ in range(min(left, 100))])

    @contextmanager
    def worker(self, handler: str, **options: Any) -> Iterator[subprocess.Popen[bytes]]:
        arguments = json.dumps([self._store.cluster.endpoints, self._name, self._options, handler, options])
        command = [self._store.python, str(HERE / "worker_load.py"), arguments]
        with subprocess.Popen(command, stdout=subprocess.PIPE, stderr=subprocess.DEVNULL, cwd=HERE) as process:
            try:
                assert process.stdout is not None
                if not process.stdout.readline():
                    raise RuntimeError(f"a worker did not start: {command}")
                yield process
            finally:
                process.kill()

    def seconds_until_empty(self) -> float:
        began = time.monotonic()
        while self.queue.size():
            if time.monotonic() - began > PATIENCE_SECONDS:
                raise RuntimeError(f"{self._store.name}: the jobs were not done within {PATIENCE_SECONDS} s")
            time.sleep(0.02)
        return time.monotonic() - began


def children_of(pid: int) -> list[int]:
    return [int(word) for each in Path(f"/proc/{pid}/task").glob("*/children") for word in each.read_text().split()]


def child(store: Zraft, client: Client) -> Sample:
    scene = Scene(store, client, 1)
    with scene.worker("empty"):
        in_a_thread = scene.seconds_until_empty()
    scene = Scene(store, client, 1)
    with scene.worker("empty", isolate=True) as worker:
        seconds = scene.seconds_until_empty() - in_a_thread
        (pid,) = children_of(worker.pid)
        sizes = dict(re.findall(r"(\w+): +(\d+) kB", Path(f"/proc/{pid}/smaps_rollup").read_text()))
    return {"value": seconds, "private": int(sizes["Private_Dirty"]) / 1024, "resident": int(sizes["Rss"]) / 1024}


def recovery(store: Zraft, client: Client, fault: str, max_attempts: int | None) -> Sample:
    scene = Scene(store, client, INTERRUPTED_JOBS, ttl=TTL_SECONDS, max_attempts=max_attempts)
    with ExitStack() as workers:
        first = workers.enter_context(scene.worker("interrupted", concurrency=INTERRUPTED_JOBS))
        eventually("all jobs run", lambda: scene.queue.counts().claimed == INTERRUPTED_JOBS, PATIENCE_SECONDS)
        if fault == "kill":
            workers.enter_context(scene.worker("interrupted", concurrency=INTERRUPTED_JOBS))
            time.sleep(1)
            first.kill()
        else:
            for pid in store.pids():
                os.kill(pid, signal.SIGSTOP)
                workers.callback(os.kill, pid, signal.SIGCONT)
            time.sleep(2 * TTL_SECONDS)
            for pid in store.pids():
                os.kill(pid, signal.SIGCONT)
        return {"value": scene.seconds_until_empty(), "errors": scene.queue.dead_letters.size()}


@click.command(cls=Benchmark, help=__doc__)
@rounds_option
@subset_option("--loads", "child", "recovery")
@against_option
def main(rounds: int, loads: list[str], against: Path | None) -> None:
    cache_bytecode()
    stores = [Zraft(), *others(against)]
    baselines = tuple(store.name for store in stores[1:])
    memory = [Column("private memory, MiB", "private"), Column("resident memory, MiB", "resident")]
    tables = {
        "child": Results(("store",), [Column("start-up, ms", "value", 1000), *memory], ()),
        "recovery": Results(("fault", "max_attempts", "store"), [Column("seconds", "value", 1, 2)], baselines),
    }
    for store in interleaved(stores, rounds):
        is_current = store is stores[0]
        with running(store), store.cluster.client(20) as client:
            for fault in ("kill", "outage") if "recovery" in loads else ():
                for limit in (None, 5):
                    tables["recovery"].add((fault, str(limit), store.name), recovery(store, client, fault, limit))
            if "child" in loads and is_current:
                tables["child"].add((store.name,), child(store, client))
    click.echo("\n\n".join(tables[load].table() for load in loads))


if __name__ == "__main__":
    main()
