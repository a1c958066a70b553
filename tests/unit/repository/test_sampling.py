"""tests/sampling.py and tests/durations.py: which cases run in CI, and the record of how long they take."""

import subprocess
import sys
from pathlib import Path
from types import SimpleNamespace

import pytest

from tests.durations import append_durations

ROOT = Path(__file__).resolve().parents[3]
CONFTEST = """
import pytest
from tests.sampling import mark_repetitions

@pytest.hookimpl(tryfirst=True)
def pytest_collection_modifyitems(items):
    mark_repetitions(items)
"""
TESTS = """
import pytest
from tests.sampling import sampled

@pytest.mark.parametrize("n", range(3))
def test_unmarked(n): ...

@pytest.mark.sample(2)
@pytest.mark.parametrize("release", ["old", "middle", "new"])
def test_ends(release): ...

@pytest.mark.sample
@pytest.mark.parametrize("row", "abc")
@pytest.mark.parametrize("column", "xyz")
def test_grid(row, column): ...

@pytest.mark.sample(1)
@pytest.mark.parametrize("n", sampled(range(5), usual=[3]))
def test_usual(n): ...

@pytest.mark.parametrize("n", range(10))
@pytest.mark.parametrize("loop_kind", sampled(["asyncio", "uvloop"], usual=["asyncio"]))
def test_variants(loop_kind, n): ...
"""


@pytest.mark.slow
def test_continuous_integration_keeps_varied_cases_of_every_test(tmp_path):
    (tmp_path / "conftest.py").write_text(CONFTEST)
    (tmp_path / "test_cases.py").write_text(TESTS)
    (tmp_path / "pytest.ini").write_text("[pytest]\nmarkers = sample\n  thorough\n  repetition\n")
    command = [sys.executable, "-m", "pytest", "--collect-only", "-q", "-m", "not repetition", tmp_path]
    output = subprocess.run(command, cwd=ROOT, capture_output=True, text=True, check=True).stdout
    kept = {}
    for line in output.splitlines():
        if "::" in line:
            name, _, case = line.partition("::")[2].removesuffix("]").partition("[")
            kept.setdefault(name, []).append(case)

    assert kept["test_unmarked"] == ["0", "1", "2"]
    assert kept["test_ends"] == ["old", "new"]
    assert sorted("".join(kept["test_grid"]).replace("-", "")) == list("abcxyz")
    assert kept["test_usual"] == ["3"]
    assert kept["test_variants"] == [*(f"asyncio-{n}" for n in range(10)), "uvloop-0", "uvloop-8"]


def test_durations_are_appended_by_file_with_the_slowest_first(tmp_path):
    def report(file, when, seconds):
        return pytest.TestReport(f"{file}::test", (file, 1, "test"), {}, "passed", None, when, duration=seconds)

    reports = [report("b.py", "setup", 1), report("b.py", "call", 2), report("a.py", "setup", 9)]
    reports += [report("c.py", "setup", 1), report("d.py", "setup", 1), SimpleNamespace(message="a warning")]
    append_durations(tmp_path / "durations.txt", reports)
    append_durations(tmp_path / "durations.txt", reports[:2])
    assert (tmp_path / "durations.txt").read_text().split("\n") == [
        *("    9     1 a.py", "    3     1 b.py", "    2     2 faster files: 2", ""),
        *("    3     1 b.py", "", ""),
    ]
