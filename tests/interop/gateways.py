"""Runs one zraft-etcd gateway for each node of a cluster."""

import subprocess
import sys
from collections.abc import Sequence
from pathlib import Path
from typing import Any

from zraft.local.cluster import eventually
from zraft.local.ports import PortReservation
from zraft.testing import Cluster


class Gateways:
    """Gateways that each prefer their own node and share a credentials file.

    `urls` and `processes` are in node order. `tls` holds the options for TLS, and `options` any others.
    """

    def __init__(
        self, cluster: Cluster, credentials: Path | None = None, tls: Sequence[str] = (), options: Sequence[str] = ()
    ) -> None:
        self._ports = PortReservation()
        self.cluster = cluster
        scheme = "https" if tls else "http"
        self.urls = [f"{scheme}://127.0.0.1:{self._ports.take()}" for _ in cluster.nodes]
        auth = [f"--credentials={credentials}"] if credentials else []
        members = [f"--members={node}={url}" for node, url in zip(cluster.nodes, self.urls, strict=True)]
        self.processes = []
        for number, url in enumerate(self.urls):
            endpoints = cluster.endpoints[number:] + cluster.endpoints[:number]
            nodes = [f"--endpoint={endpoint}" for endpoint in endpoints]
            command = [sys.executable, "-m", "zraft.cli.etcd", "--listen", url, *nodes, *members, *auth, *tls]
            self.processes.append(subprocess.Popen([*command, *options], stderr=subprocess.PIPE, text=True))

    def restart(self) -> None:
        """Kill and restart one gateway after the other."""
        for number, process in enumerate(self.processes):
            process.kill()
            process.communicate()
            self.processes[number] = subprocess.Popen(process.args, stderr=subprocess.PIPE, text=True)
            _first_line(self.processes[number])

    def __enter__(self) -> Gateways:
        eventually("three gateways listen", lambda: all(map(_first_line, self.processes)))
        return self

    def __exit__(self, *_: Any) -> None:
        for process in self.processes:
            process.terminate()
        for process in self.processes:
            process.communicate(timeout=10)
        self._ports.close()


def _first_line(process: subprocess.Popen[str]) -> str:
    assert process.stderr is not None
    line = process.stderr.readline()
    assert "listening on" in line, line
    return line
