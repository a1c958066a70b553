"""zraft: three nodes with default settings."""

from __future__ import annotations

import time
from collections.abc import Callable
from contextlib import ExitStack, suppress

from workload import VALUE_BYTES, Cell, Loaded

import zraft
from peers import Peer
from zraft.bench.load import Outcome
from zraft.bench.run import LEAD_SECONDS, Clients, Workload
from zraft.node.profiling.histogram import Histogram
from zraft.testing import Cluster


class Zraft(Peer):
    """The load comes from a client process of zraft-bench."""

    name = "zraft"
    about = "3 nodes, defaults; one client process in Python with one connection"
    election_timeout_ms = (150, 300)
    heartbeat_ms = 50

    def __init__(self) -> None:
        super().__init__()
        self._cleanup = ExitStack()

    def version(self) -> str:
        return str(zraft.__version__)

    def launch(self) -> None:
        timeouts = {"election_timeout_ms": list(self.election_timeout_ms), "heartbeat_ms": self.heartbeat_ms}
        self.cluster = Cluster(3, self.directory, chaos=False, **timeouts)
        self._cleanup.callback(self.cluster.close)
        self.cluster.start()

    def relaunch(self) -> None:
        """Start the nodes on their data directories, without waiting for them."""
        for node in self.cluster.nodes.values():
            node.start()

    def kill(self) -> None:
        for node in self.cluster.running:
            node.kill()

    def leader_pid(self) -> int:
        pid = self.cluster.leader().pid
        assert pid is not None
        return pid

    def writer(self, timeout_s: float) -> Callable[[], object]:
        """Return a function that writes one key through a client of the whole cluster."""
        client = self._cleanup.enter_context(self.cluster.client(timeout_s))
        return lambda: client.set("probe", "")

    def has(self, key: bytes) -> bool:
        """Return whether a linearizable read finds the key."""
        with suppress(zraft.Unavailable), self.cluster.client(1.0) as client:
            return client.get(key) is not None
        return False

    def pids(self) -> list[int]:
        return [node.pid for node in self.cluster.nodes.values() if node.pid is not None]

    def fill(self) -> None:
        self._load(Cell("put", 1, 0.0, 0.0), fill=True)

    def load(self, cell: Cell) -> Loaded:
        outcome = self._load(cell, fill=False)
        histogram: Histogram = outcome.latencies[cell.operation]
        p50, p99, p999 = map(histogram.quantile_us, (0.5, 0.99, 0.999))
        errors = sum(outcome.errors.values())
        rate = outcome.completed / cell.duration_s
        return Loaded(rate, p50, p99, p999, histogram.max_us, errors, outcome.answered, outcome.cpu_s)

    def _load(self, cell: Cell, fill: bool) -> Outcome:
        put_share = float(cell.operation == "put")
        workload = Workload(
            cell.operation, put_share, cell.in_flight, 1, 0.0, self.keys, VALUE_BYTES, cell.duration_s, cell.warm_up_s
        )
        with Clients(workload.plans(self.cluster.endpoints, time.time_ns(), fill)) as clients:
            clients.begin(time.monotonic() + LEAD_SECONDS)
            return clients.results()

    def stop(self) -> None:
        self._cleanup.close()
        super().stop()
