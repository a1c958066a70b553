"""Smoke tests of the benchmarks of `Replicated`."""

import subprocess
import sys
from pathlib import Path

import pytest

SCRIPT = Path(__file__).parents[2] / "benchmarks" / "replicated.py"


def test_each_load_gets_a_row():
    command = [sys.executable, SCRIPT, "--rounds", "1", "--seconds", "0.3", "--keys", "100"]
    done = subprocess.run(command, capture_output=True, text=True, timeout=100)
    assert done.returncode == 0, done.stderr
    assert "| 1 | zraft |" in done.stdout and "| 64 | zraft |" in done.stdout


@pytest.mark.long
@pytest.mark.thorough
def test_the_stall_gets_a_row_for_each_kind_of_state():
    command = [sys.executable, SCRIPT.with_name("replicated_stall.py"), "--mib", "0.1", "--rounds", "1"]
    done = subprocess.run(command, capture_output=True, text=True, timeout=100)
    assert done.returncode == 0, done.stderr
    assert "| dataclasses | 0.1 |" in done.stdout and "| dictionaries | 0.1 |" in done.stdout
