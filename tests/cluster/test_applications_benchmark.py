"""Smoke tests of the benchmarks of applications, without etcd and NATS."""

import os
import sys

import pytest

from tests.cluster.benchmark_scripts import run_benchmark

pytestmark = [pytest.mark.thorough, pytest.mark.skipif(sys.platform != "linux", reason="the benchmarks require Linux")]


def run(directory, loads):
    arguments = ["--rounds", "1", "--seconds", "2", "--age", "0", "--loads", loads]
    environment = {**os.environ, "ZRAFT_BENCHMARKS_DIR": str(directory), "PATH": str(directory)}
    return run_benchmark("applications.py", arguments, environment)


@pytest.mark.sample(1)
@pytest.mark.parametrize("loads", ["take-16,take-64", "work-1,work-64", "lock,compare-and-put,range-20"])
def test_each_load_gets_a_row_and_missing_stores_are_skipped(tmp_path, loads):
    done = run(tmp_path, loads)
    assert done.returncode == 0, done.stderr
    assert done.stdout.count("| zraft") == len(loads.split(","))
    assert "skipping etcd" in done.stderr and "skipping nats" in done.stderr
    assert list(tmp_path.iterdir()) == []


@pytest.mark.long
def test_a_child_process_is_measured(tmp_path):
    environment = {**os.environ, "ZRAFT_BENCHMARKS_DIR": str(tmp_path)}
    done = run_benchmark("workers.py", ["--rounds", "1", "--loads", "child"], environment)
    assert done.returncode == 0, done.stderr
    assert done.stdout.count("| zraft") == 1 and list(tmp_path.iterdir()) == []
