"""A smoke test of the overload benchmark."""

import subprocess
import sys
from pathlib import Path

SCRIPT = Path(__file__).parents[2] / "benchmarks" / "overload.py"


def test_a_load_gets_a_figure_in_every_column():
    command = [sys.executable, SCRIPT, "busy", "--seconds", "1", "--rounds", "1"]
    done = subprocess.run(command, capture_output=True, text=True, timeout=100)
    assert done.returncode == 0, done.stderr
    headings, _, row = done.stdout.splitlines()[:3]
    assert row.startswith("| 16 connections") and row.count("|") == headings.count("|")
    assert "| - |" not in row
