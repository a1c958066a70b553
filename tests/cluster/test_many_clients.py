"""Hundreds of clients in one process, up to its file limit and beyond."""

import json
import resource
import subprocess
import sys
from pathlib import Path

import pytest

from tests.sampling import repetitions
from zraft.testing import Cluster

PROGRAM = Path(__file__).with_name("many_clients.py")


@pytest.mark.sample(1)
@pytest.mark.exclusive
@pytest.mark.skipif(0 <= resource.getrlimit(resource.RLIMIT_NOFILE)[1] < 8192, reason="needs a file limit of 8,192")
@pytest.mark.skipif(sys.platform != "linux", reason="elsewhere, each ZeroMQ socket takes two descriptors")
@pytest.mark.parametrize(
    ("kind", "auth"), [("sync", True), ("async", False), *repetitions([("sync", False), ("async", True)])]
)
def test_500_clients_work_within_8192_descriptors_and_more_get_an_exception(tmp_path, kind, auth):
    with Cluster(3, tmp_path / "cluster", auth=auth) as cluster:
        cluster.start()
        endpoints = ",".join(node.endpoint for node in cluster.nodes.values())
        command = [sys.executable, PROGRAM, kind, endpoints, cluster.credentials or ""]
        done = subprocess.run(command, capture_output=True, text=True, timeout=280)
    assert (done.returncode, done.stderr) == (0, "")
    report = json.loads(done.stdout)
    assert report["responded"] == [3] * 500
    assert report["used"] // 500 <= (14 if kind == "sync" else 12)
    assert report["errors"]
    assert [error for error in report["errors"] if not error.startswith("Unavailable") or "8,192" not in error] == []
    assert (report["read"], report["left"]) == (540, 0)
