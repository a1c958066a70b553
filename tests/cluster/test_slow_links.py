"""Large messages on slow links cause no disconnects, retransmissions or elections."""

import sys
import threading
import time
from collections.abc import Iterator
from pathlib import Path

import pytest

from tests.cluster.slow_network import SlowNetwork
from tests.cluster.user_namespace import in_user_namespace
from zraft import Client
from zraft.local.cluster import eventually
from zraft.net import shared_context
from zraft.testing import Node

pytestmark = [
    pytest.mark.skipif(sys.platform != "linux", reason="requires Linux"),
    pytest.mark.unforked,  # each node starts in its own network namespace
]

BYTES_PER_SECOND = 500_000
DELAY_MS = 20
VALUE = bytes(range(256)) * 4096  # 1 MiB, which takes over two seconds to send
# Shorter than that transfer, but long enough for a busy machine.
TIMEOUTS = {"election_timeout_ms": [1_000, 2_000], "heartbeat_ms": 200}
MEMBERS = ("n1", "n2", "n3")
AWAY, NEAR = "away", "near"  # client hosts with slow and with fast links


class SlowCluster:
    """Three members and the joining node n4, each on its own host."""

    def __init__(self, network: SlowNetwork, folder: Path) -> None:
        self.network = network
        addresses = {
            name: {use: f"tcp://{network.address(name)}:{port}" for use, port in (("client", 7101), ("peer", 7201))}
            for name in (*MEMBERS, "n4")
        }
        self.endpoints = [addresses[name]["client"] for name in MEMBERS]
        self.nodes = {}
        for name in addresses:
            joins = name not in MEMBERS
            cluster = {other: addresses[other] for other in ([name] if joins else MEMBERS)}
            config = {"node": name, "data_dir": str(folder / name), "cluster": cluster, "insecure": True, "join": joins}
            self.nodes[name] = Node(folder, {**config, **TIMEOUTS})

    def start(self, name: str) -> None:
        with self.network.inside(name):
            self.nodes[name].start()

    def client(self, host: str) -> Client:
        """Return a client on `host`. The initial request makes it connect from that namespace."""
        shared_context._current = None  # another client's I/O thread would connect from that client's host
        with self.network.inside(host):
            client = Client(self.endpoints, timeout=60)
            client.get("first")
        return client

    def elections(self) -> int:
        return sum(node.log().count("became leader") for node in self.nodes.values())


@pytest.fixture
def cluster(tmp_path: Path) -> Iterator[SlowCluster]:
    with SlowNetwork([*MEMBERS, "n4", AWAY, NEAR], BYTES_PER_SECOND, DELAY_MS, fast=[NEAR]) as network:
        cluster = SlowCluster(network, tmp_path)
        try:
            for name in MEMBERS:
                cluster.start(name)
            yield cluster
            assert not [line for node in cluster.nodes.values() for line in node.complaints()]
        finally:
            for node in cluster.nodes.values():
                if node.is_running:
                    node.kill()


@pytest.mark.sample(1)
@in_user_namespace
def test_large_values_are_sent_once_and_cause_no_election(cluster: SlowCluster) -> None:
    with cluster.client(NEAR) as near, cluster.client(AWAY) as away:
        cluster.network.slow_down()
        near.set("small", "")
        before = cluster.elections()
        cluster.network.sent_bytes()
        # By the second value TCP has left slow start, and could fill the link's queue at once.
        writer = threading.Thread(target=lambda: [away.set("large", VALUE) for _ in range(2)])
        writer.start()
        slowest = 0.0
        while writer.is_alive():
            start = time.monotonic()
            near.set("small", "")
            slowest = max(slowest, time.monotonic() - start)
            time.sleep(0.05)
        assert away.get("large") == VALUE
        sent = cluster.network.sent_bytes()
    assert cluster.elections() == before
    assert slowest < 8, "a small write waits for at most one large write"
    leader = max(MEMBERS, key=lambda name: sent[AWAY, name])
    assert len(VALUE) <= sent[leader, AWAY] <= 1.3 * len(VALUE)
    for pair in ((AWAY, leader), *((leader, other) for other in MEMBERS if other != leader)):
        assert 2 * len(VALUE) <= sent[pair] <= 1.3 * 2 * len(VALUE), pair


@pytest.mark.sample(1)
@in_user_namespace
def test_a_new_member_is_sent_a_snapshot_once(cluster: SlowCluster) -> None:
    with cluster.client(NEAR) as near:
        for number in range(2):
            near.set(f"large{number}", VALUE)
        for _ in range(2):  # the log is compacted only up to the older of two snapshots
            near.set("small", "")
            for endpoint in cluster.endpoints:
                near.snapshot(endpoint)
        size = sum(len(value) for _, value in near.range("large"))
        cluster.network.slow_down()
        before = cluster.elections()
        cluster.start("n4")
        eventually("n4 waits to be added", lambda: "actors are up" in cluster.nodes["n4"].log())
        cluster.network.sent_bytes()
        near.add_member("n4", cluster.nodes["n4"].peer, cluster.nodes["n4"].endpoint)
        eventually("n4 votes", lambda: {"id": "n4", "role": "voter"}.items() <= near.members()[-1].items(), 60)
        sent = cluster.network.sent_bytes()
    assert cluster.elections() == before
    assert size <= max(sent[name, "n4"] for name in MEMBERS) <= 1.3 * size
