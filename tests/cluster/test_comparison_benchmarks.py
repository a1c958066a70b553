"""Smoke tests of the benchmarks that compare zraft with etcd. They run zraft only, because etcd may be missing."""

import os
import subprocess
import sys
from pathlib import Path

import pytest

BENCHMARKS = Path(__file__).parents[2] / "benchmarks"


@pytest.mark.skipif(sys.platform != "linux", reason="the benchmarks require Linux")
@pytest.mark.parametrize(
    ("script", "options", "row"),
    [
        (
            "clients.py",
            "--seconds 1 --operations get --callers 1-thread,256-tasks",
            "| 256 tasks | zraft AsyncClient |",
        ),
        ("coordination.py", "--seconds 1 --watchers 20", "| put seen by 20 watchers | zraft |"),
        ("failover.py", "--faults freeze", "| freeze | zraft |"),
        ("footprint.py", "--keys 100", "| 100 | zraft |"),
    ],
)
def test_prints_a_table_and_removes_its_data(tmp_path, script, options, row):
    command = [sys.executable, BENCHMARKS / script, "--rounds", "1", "--stores", "zraft", *options.split()]
    environment = {**os.environ, "ZRAFT_BENCHMARKS_DIR": str(tmp_path)}
    done = subprocess.run(command, env=environment, capture_output=True, text=True, timeout=100)
    assert done.returncode == 0, done.stderr
    assert row in done.stdout
    assert list(tmp_path.iterdir()) == []
