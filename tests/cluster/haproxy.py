"""Runs HAProxy with deploy/haproxy.cfg, as the only route to a cluster."""

import re
import shutil
import socket
import subprocess
import sys
from contextlib import contextmanager, suppress
from pathlib import Path

import zraft
from tests.cluster.hidden import Hidden
from tests.prerequisites import missing
from zraft.local.cluster import eventually
from zraft.local.ports import HOST, PortReservation

CONFIGURATION = Path(__file__).parents[2] / "deploy/haproxy.cfg"
CLOSE_SESSIONS = " on-marked-down shutdown-sessions"


class HAProxy:
    """A balancer at `endpoint` for a `Hidden` cluster. Only the addresses differ from the shipped configuration."""

    def __init__(self, cluster, port, closes_sessions=True):
        def server(match):
            config = cluster.nodes[match[1]].config
            address, http_port = config["bind"]["client"].removeprefix("tcp://"), config["http"].rpartition(":")[2]
            return f"server {match[1]} {address} port {http_port}"

        text = re.sub(r"server (n\d) \S+", server, CONFIGURATION.read_text())
        text = text.replace("bind *:7100", f"bind {HOST}:{port}")
        if sys.platform != "linux":
            text = re.sub(r".*tcpka-.*\n", "", text)
        assert CLOSE_SESSIONS in text and "*:" not in text and "10.0.0." not in text
        self.cluster, self.port, self.endpoint = cluster, port, f"tcp://{HOST}:{port}"
        self.path = cluster.folder / f"haproxy-{port}.cfg"
        self.log_path = self.path.with_suffix(".log")
        self.path.write_text(text if closes_sessions else text.replace(CLOSE_SESSIONS, ""))

    def start(self):
        # Without a limit, HAProxy allocates memory for as many connections as it may open files.
        with self.log_path.open("w") as log:
            self.process = subprocess.Popen(["haproxy", "-db", "-n", "2000", "-f", self.path], stderr=log)
        eventually("HAProxy listens", self._is_listening)

    def _is_listening(self):
        with suppress(ConnectionError), socket.create_connection((HOST, self.port)):
            return True
        return False

    def stop(self):
        self.process.kill()
        self.process.wait()

    def client(self):
        return zraft.Client(self.endpoint, 30, self.cluster.credentials)


@contextmanager
def balancer_for(cluster, closes_sessions=True):
    """Yield a new `HAProxy` in front of a running `Hidden` cluster."""
    ports = PortReservation()
    balancer = HAProxy(cluster, ports.take(), closes_sessions)
    try:
        balancer.start()
        yield balancer
    finally:
        balancer.stop()
        ports.close()
        print(balancer.log_path.read_text())  # pytest shows it if the test fails


@contextmanager
def balanced_cluster(folder, closes_sessions=True):
    """Yield an `HAProxy` in front of three nodes with authentication, whose advertised addresses are unreachable."""
    if shutil.which("haproxy") is None:
        missing("requires haproxy")
    with Hidden(folder=folder, auth=True) as cluster:
        with zraft.Client(cluster.start_hidden().values(), 30, cluster.credentials) as client:
            client.set("ready", "")
        with balancer_for(cluster, closes_sessions) as balancer:
            yield balancer
