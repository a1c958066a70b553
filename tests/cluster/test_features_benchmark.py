"""A smoke test of the benchmark of every feature. Each load checks its own results."""

import os
import sys

import pytest

from tests.cluster.benchmark_scripts import run_benchmark

pytestmark = [pytest.mark.thorough, pytest.mark.skipif(sys.platform != "linux", reason="the benchmarks require Linux")]


@pytest.mark.sample(1)
@pytest.mark.parametrize(
    ("groups", "row"),
    [
        ("keys,transactions", "| transact with 100 reads | AsyncClient | zraft |"),
        ("ranges,watches", "| set, seen by a Mirror | Client | zraft |"),
        ("recipes", "| partition, owned and given up | AsyncClient | zraft |"),
        ("jobs", "| job with a result | Client | zraft |"),
        ("bulk,commands", "| key of an export of 2,000 | zraft-cli | zraft |"),
    ],
)
def test_the_loads_run_and_remove_their_data(tmp_path, groups, row):
    arguments = ["--rounds", "1", "--seconds", "0.01", "--large", "2000", "--groups", groups]
    done = run_benchmark("features.py", arguments, {**os.environ, "ZRAFT_BENCHMARKS_DIR": str(tmp_path)})
    assert done.returncode == 0, done.stderr
    assert row in done.stdout and list(tmp_path.iterdir()) == []
