"""A smoke test of the contention benchmark."""

import subprocess
import sys
from pathlib import Path

import pytest

SCRIPT = Path(__file__).parents[2] / "benchmarks" / "contention.py"


@pytest.mark.long
def test_every_recipe_gets_a_row_for_each_mode():
    command = [sys.executable, SCRIPT, "--contenders", "2", "3", "--operations", "6", "--rounds", "1"]
    done = subprocess.run(command, capture_output=True, text=True, timeout=100)
    assert done.returncode == 0, done.stderr
    for contenders in (2, 3):
        assert done.stdout.count(f"| one | {contenders} |") == done.stdout.count(f"| separate | {contenders} |") == 10
