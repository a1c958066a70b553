"""Memory per key and restart time, by the number of keys. A key and its value have 272 bytes.

Each store is filled once, and then restarted once per round: all three nodes are killed, and the time runs from their
start until a linearizable read returns the last key. It includes an election, and the page cache is warm. CPU
time is the sum over the nodes until then.

Memory is the leader's growth over an empty store. RSS includes etcd's memory-mapped database, which the kernel can
reclaim; anonymous memory does not.
"""

import time
from contextlib import ExitStack
from pathlib import Path

import click
from checkouts import against_option, baselines, cache_bytecode, others
from machine import cpu_seconds, resident_bytes
from peers import eventually
from peers.etcd import Etcd
from peers.zraft import Zraft
from rounds import (
    Benchmark,
    Column,
    Results,
    interleaved,
    list_option,
    log,
    rounds_option,
    running,
    subset_option,
)

from zraft.bench.load import key_of

STORES = {"zraft": Zraft, "etcd": Etcd}
SETTLE_SECONDS = 1.0
COLUMNS = (
    Column("restart, s", "restart_seconds", decimals=2),
    Column("CPU, s", "cpu_seconds", decimals=2),
    Column("RSS after fill, bytes/key", "filled_rss"),
    Column("of which anonymous", "filled_anonymous"),
    Column("RSS after restart, bytes/key", "restarted_rss"),
    Column("of which anonymous", "restarted_anonymous"),
)


class Filled:
    """A store with its keys. Its nodes run only during a measurement, so that they do not slow another store."""

    def __init__(self, store: Zraft | Etcd, keys: int) -> None:
        log(f"filling {store.name} with {keys:,} keys")
        self.store, store.keys = store, keys
        self._empty = resident_bytes(store.leader_pid())
        store.fill()
        time.sleep(SETTLE_SECONDS)
        self._filled = self._memory("filled")
        store.kill()

    def restart(self) -> dict[str, float]:
        store, began = self.store, time.monotonic()
        store.relaunch()
        eventually(f"{store.name} returns the last key", lambda: store.has(key_of(store.keys - 1)))
        sample = {"restart_seconds": time.monotonic() - began, "cpu_seconds": cpu_seconds(store.pids())}
        sample |= self._filled | self._memory("restarted")
        store.kill()
        return sample

    def _memory(self, phase: str) -> dict[str, float]:
        sizes = resident_bytes(self.store.leader_pid())
        return {f"{phase}_{kind}": (size - self._empty[kind]) / self.store.keys for kind, size in sizes.items()}


@click.command(cls=Benchmark, help=__doc__)
@rounds_option
@list_option("--keys", click.IntRange(1), (100_000, 1_000_000))
@subset_option("--stores", *STORES)
@against_option
def main(rounds: int, keys: list[int], stores: list[str], against: Path | None) -> None:
    cache_bytecode()
    results = Results(("keys", "store"), COLUMNS, baselines(against))
    for count in keys:
        with ExitStack() as cleanup:
            subjects = []
            for store in [STORES[name]() for name in stores] + others(against):
                cleanup.enter_context(running(store))
                subjects.append(Filled(store, count))
            for subject in interleaved(subjects, rounds):
                results.add((f"{count:,}", subject.store.name), subject.restart())
    click.echo(results.table())


if __name__ == "__main__":
    main()
