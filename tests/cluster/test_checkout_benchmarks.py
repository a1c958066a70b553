"""Smoke tests of the benchmarks that compare two checkouts. This checkout stands for both."""

import os
import sys
from pathlib import Path

import pytest

from tests.cluster.benchmark_scripts import run_benchmark

ROOT = Path(__file__).parents[2]


@pytest.mark.sample(1)
@pytest.mark.skipif(sys.platform != "linux", reason="the benchmarks require Linux")
@pytest.mark.skipif(not (ROOT / ".venv").exists(), reason="the checkout has no .venv")
@pytest.mark.parametrize(
    ("script", "options", "row"),
    [
        ("idle.py", "--seconds 0.5 --threads", "| other |"),
        ("cli_get.py", "", "| bin/ | other |"),
        pytest.param(
            "clients.py", "--seconds 1 --operations get --callers 1-thread", "| other |", marks=pytest.mark.thorough
        ),
        pytest.param("applications.py", "--seconds 1 --age 0 --loads ttl", "| other |", marks=pytest.mark.thorough),
    ],
)
def test_prints_a_row_for_the_other_checkout_and_removes_its_data(tmp_path, script, options, row):
    arguments = ["--rounds", "1", "--stores", "zraft", "--against", ROOT, *options.split()]
    environment = {**os.environ, "ZRAFT_BENCHMARKS_DIR": str(tmp_path), "TMPDIR": str(tmp_path)}
    # One short script runs unchanged, to cover the new bytecode cache.
    done = run_benchmark(script, arguments, environment, is_quick=script != "cli_get.py")
    assert done.returncode == 0, done.stderr
    assert row in done.stdout
    assert list(tmp_path.iterdir()) == []
