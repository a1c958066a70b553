"""zraft: three nodes with default settings."""

from __future__ import annotations

import time
from contextlib import ExitStack

from workload import VALUE_BYTES, Cell, Loaded

import zraft
from peers import Peer
from zraft.bench.load import Outcome
from zraft.bench.run import LEAD_SECONDS, Clients, Workload
from zraft.profiling.histogram import Histogram
from zraft.testing import Cluster


class Zraft(Peer):
    """The load comes from a client process of zraft-bench."""

    name = "zraft"
    about = "3 nodes, defaults; one client process in Python with one connection"

    def __init__(self) -> None:
        super().__init__()
        self._cleanup = ExitStack()

    def version(self) -> str:
        return str(zraft.__version__)

    def launch(self) -> None:
        self.cluster = Cluster(3, self.directory, chaos=False)
        self._cleanup.callback(self.cluster.close)
        self.cluster.start()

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
