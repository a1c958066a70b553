"""A real etcd, and the migration procedure of docs/guides/etcd.md."""

import shutil
import subprocess
from collections.abc import Iterator
from contextlib import closing, contextmanager
from pathlib import Path

import pytest

from tests.unit.cli.programs import run_cli
from zraft.local.cluster import eventually
from zraft.local.ports import PortReservation
from zraft.testing import Cluster

needs_etcd = pytest.mark.skipif(not all(map(shutil.which, ("etcd", "etcdctl"))), reason="needs etcd and etcdctl")


@contextmanager
def running_etcd(folder: Path) -> Iterator[str]:
    """Run a single etcd member on loopback, and yield its URL."""
    with closing(PortReservation()) as ports, open(folder / "etcd.log", "wb") as log:
        url, peer = (f"http://127.0.0.1:{ports.take()}" for _ in range(2))
        urls = [f"--listen-client-urls={url}", f"--advertise-client-urls={url}", f"--listen-peer-urls={peer}"]
        health = ["etcdctl", f"--endpoints={url}", "endpoint", "health"]
        with subprocess.Popen(["etcd", f"--data-dir={folder / 'etcd'}", *urls], stdout=log, stderr=log) as process:
            try:
                eventually("etcd is healthy", lambda: subprocess.run(health, capture_output=True).returncode == 0, 60)
                yield url
            finally:
                process.kill()


def etcdctl(url: str, *arguments: str | bytes, stdin: bytes = b"") -> bytes:
    command = ["etcdctl", f"--endpoints={url}", "--command-timeout=1m", "--dial-timeout=1m", *arguments]
    return subprocess.check_output(command, input=stdin)


def export(url: str, *options: str) -> bytes:
    return etcdctl(url, "get", "--prefix", "", "-w", "json", *options)


def migrate(etcd: str, cluster: Cluster) -> None:
    """Import all of etcd's keys into a running cluster."""
    result = run_cli("-c", cluster.nodes["n1"].config_path, "import", "--skip-leased", stdin=export(etcd))
    assert result.exit_code == 0, result.output
