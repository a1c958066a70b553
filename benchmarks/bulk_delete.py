"""Measure how long an atomic delete of many keys delays the writes of another client, which holds a 3 s lock."""

from __future__ import annotations

import time
from concurrent.futures import ThreadPoolExecutor

import click
from overload import term_of
from rounds import Benchmark

from zraft import Client, txn
from zraft.recipes import Lock
from zraft.testing import Cluster

KEYS_PER_TRANSACTION = 100
AFTERMATH_SECONDS = 1.0  # followers apply the delete later than the leader


def fill(client: Client, keys: int, value: bytes, lease: int) -> None:
    for first in range(0, keys, KEYS_PER_TRANSACTION):
        numbers = range(first, min(first + KEYS_PER_TRANSACTION, keys))
        client.txn([], then=[txn.put(f"bulk/{number:06}", value, lease=lease) for number in numbers])


@click.command(cls=Benchmark, help=__doc__)
@click.option("--keys", type=click.IntRange(1), default=100_000, show_default=True)
@click.option("--value-size", type=click.IntRange(0), default=256, show_default=True)
@click.option("--revoke", is_flag=True, help="Revoke a lease instead of deleting a prefix.")
def main(keys: int, value_size: int, revoke: bool) -> None:
    with Cluster(3) as cluster, ThreadPoolExecutor() as pool:
        cluster.start()
        with cluster.client(timeout=60) as heavy, cluster.client(timeout=60) as light:
            lease = heavy.grant_lease(3600).id if revoke else 0
            fill(heavy, keys, bytes(value_size), lease)
            term, slowest = term_of(cluster), 0.0
            with Lock(light, "lock", ttl=3) as lock:
                deletion = pool.submit(lambda: heavy.revoke_lease(lease) if revoke else heavy.delete_prefix("bulk/"))
                until = time.monotonic() + AFTERMATH_SECONDS
                while (began := time.monotonic()) < until:
                    is_done = deletion.done()
                    light.set("light", "", fence=lock)  # raises if the lock is lost
                    slowest = max(slowest, time.monotonic() - began)
                    if not is_done:
                        until = time.monotonic() + AFTERMATH_SECONDS
                deletion.result()
            print(f"slowest write {slowest * 1000:.0f} ms, {term_of(cluster) - term} elections, lock kept")


if __name__ == "__main__":
    main()
