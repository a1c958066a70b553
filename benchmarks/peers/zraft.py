"""zraft: three nodes with default settings."""

import sys
import time
from collections.abc import Callable
from contextlib import ExitStack, suppress

from workload import VALUE_BYTES

import zraft
from peers import Peer, metric
from zraft.bench.run import LEAD_SECONDS, Clients, Workload
from zraft.testing import Cluster


def log_syncs(cluster: Cluster) -> float:
    return sum(metric(node.config["http"], "zraft_fsync_duration_seconds_count") for node in cluster.running)


class Zraft(Peer):
    """A client process of zraft-bench fills it. Each benchmark brings its own load."""

    name = "zraft"
    election_timeout_ms = (150, 300)
    heartbeat_ms = 50
    has_auth = False
    cluster_class = Cluster
    python = sys.executable
    """The interpreter that has this version's client."""

    def __init__(self) -> None:
        super().__init__()
        self._cleanup = ExitStack()

    def launch(self) -> None:
        timeouts = {"election_timeout_ms": list(self.election_timeout_ms), "heartbeat_ms": self.heartbeat_ms}
        self.cluster = self.cluster_class(self.size, self.directory, auth=self.has_auth, chaos=False, **timeouts)
        self._cleanup.callback(self.cluster.close)
        self.cluster.start()

    @property
    def endpoints(self) -> list[str]:
        return list(self.cluster.endpoints)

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

    def log_syncs(self) -> float:
        return log_syncs(self.cluster)

    def writer(self, timeout_seconds: float) -> Callable[[], object]:
        """Return a function that writes one key through a client of the whole cluster."""
        client = self._cleanup.enter_context(self.cluster.client(timeout_seconds))
        return lambda: client.set("probe", "")

    def has(self, key: bytes) -> bool:
        """Return whether a linearizable read finds the key."""
        with suppress(zraft.Unavailable), self.cluster.client(1.0) as client:
            return client.get(key) is not None
        return False

    def pids(self) -> list[int]:
        return [node.pid for node in self.cluster.nodes.values() if node.pid is not None]

    def fill(self) -> None:
        workload = Workload("put", 1.0, 1, 1, 0.0, self.keys, VALUE_BYTES, 0.0, 0.0)
        with Clients(workload.plans(self.cluster.endpoints, time.time_ns())) as clients:
            clients.begin(time.monotonic() + LEAD_SECONDS)
            clients.results()

    def stop(self) -> None:
        self._cleanup.close()
        super().stop()
