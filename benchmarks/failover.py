"""The time from the leader's failure to the next acknowledged write.

A crash (SIGKILL) closes the leader's connections. A freeze (SIGSTOP) leaves them open, like a power failure. A new
write starts every 10 ms, so that a request that was lost with the leader does not add its timeout to the result.
zraft's client has to find the new leader itself; etcd's writes go straight to a surviving member.
"""

import os
import signal
import time
from concurrent.futures import ThreadPoolExecutor
from contextlib import suppress

import click
from peers.etcd import Etcd
from peers.zraft import Zraft
from rounds import (
    Benchmark,
    Column,
    Results,
    interleaved,
    rounds_option,
    running,
    subset_option,
)

from zraft import ZraftError

FAULTS = {"crash": signal.SIGKILL, "freeze": signal.SIGSTOP}
INTERVAL_SECONDS = 0.01
TIMEOUT_SECONDS = 15.0


class TunedEtcd(Etcd):
    """etcd with zraft's election timeout. etcd rejects zraft's heartbeat with it, so the default ratio is kept."""

    name = "etcd-tuned"
    election_timeout_ms = (150, 300)
    heartbeat_ms = 15


STORES = {store.name: store for store in (Zraft, Etcd, TunedEtcd)}


def outage_seconds(store: Zraft | Etcd, fault: signal.Signals) -> float:
    acknowledged: list[float] = []

    def attempt() -> None:
        with suppress(OSError, ZraftError):
            write()
            acknowledged.append(time.monotonic())

    write = store.writer(TIMEOUT_SECONDS)
    write()
    time.sleep(0.3)  # the followers finish starting
    leader = store.leader_pid()
    write()  # resets the election timers, so that the heartbeat interval does not affect the result
    with ThreadPoolExecutor(int(TIMEOUT_SECONDS / INTERVAL_SECONDS)) as pool:
        try:
            os.kill(leader, fault)
            failed = time.monotonic()
            while not acknowledged:
                if time.monotonic() > failed + TIMEOUT_SECONDS:
                    raise TimeoutError(f"{store.name}: no write succeeded within {TIMEOUT_SECONDS:g} s of the fault")
                time.sleep(INTERVAL_SECONDS)
                pool.submit(attempt)
        finally:
            store.stop()  # fails the pending writes, which the pool would wait for
    return min(acknowledged) - failed


@click.command(cls=Benchmark, help=__doc__)
@rounds_option
@subset_option("--faults", *FAULTS)
@subset_option("--stores", *STORES)
def main(rounds: int, faults: list[str], stores: list[str]) -> None:
    columns = (
        Column("failover, ms", "outage_seconds", 1000),
        Column("min election timeout, ms", "minimum"),
        Column("max election timeout, ms", "maximum"),
        Column("heartbeat, ms", "heartbeat"),
    )
    results = Results(("fault", "store"), columns)
    for store in interleaved([STORES[name]() for name in stores], rounds):
        minimum, maximum = store.election_timeout_ms
        timeouts = {"minimum": minimum, "maximum": maximum, "heartbeat": store.heartbeat_ms}
        for fault in faults:
            with running(store):
                results.add((fault, store.name), {"outage_seconds": outage_seconds(store, FAULTS[fault]), **timeouts})
    click.echo(results.table())


if __name__ == "__main__":
    main()
