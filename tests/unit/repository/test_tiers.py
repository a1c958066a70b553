"""bin/test: which tests it has pytest run, and what status it ends with."""

import importlib.machinery
import importlib.util
import sys
from pathlib import Path

import pytest

BIN = Path(__file__).resolve().parents[3] / "bin"
NO_TESTS = 5


class Runs:
    """bin/test, with steps that do nothing but end with the given statuses."""

    def __init__(self, program):
        self.program = program
        self.pytest = []
        self.statuses = {}

    def run(self, module, options):
        if module == "pytest":
            self.pytest.append(options)
        return self.statuses[module].pop(0) if module in self.statuses else 0

    def __call__(self, *words, **statuses):
        self.pytest, self.statuses = [], statuses
        return self.program.main(list(words))

    def markers(self):
        """What each run of pytest is told to select."""
        return [options[-1] for options in self.pytest if options[-2] == "-m"]


@pytest.fixture
def run(monkeypatch):
    monkeypatch.syspath_prepend(BIN)
    monkeypatch.setattr(sys, "dont_write_bytecode", True)
    loader = importlib.machinery.SourceFileLoader("bin_test", str(BIN / "test"))
    spec = importlib.util.spec_from_loader("bin_test", loader)
    assert spec is not None
    program = importlib.util.module_from_spec(spec)
    loader.exec_module(program)
    runs = Runs(program)
    monkeypatch.setattr(program, "run", runs.run)
    monkeypatch.setattr(program.setup_venv, "ensure_venv", lambda for_tests: None)
    return runs


def test_real_clusters_come_after_all_others_and_each_test_runs_once(run):
    run("--all")
    assert run.markers() == ["(not long) and (not cluster)", "(not long) and (cluster)"]
    assert ["-n" in options for options in run.pytest] == [True, False]


@pytest.mark.parametrize(
    ("tier", "markers"),
    [
        (["--quick"], ["(not (cluster or slow or hypothesis or long)) and (not cluster)"]),
        (
            [],
            [
                f"(not (cluster and not essential) and not thorough and not long) and ({which})"
                for which in ("not cluster", "cluster")
            ],
        ),
        (["--long"], ["(not cluster)", "(cluster)"]),
        (["--all", "--long"], ["(not cluster)", "(cluster)"]),
    ],
)
def test_tiers(run, tier, markers):
    run(*tier)
    assert run.markers() == markers


@pytest.mark.parametrize(
    ("words", "markers"),
    [
        (["-k", "config", "-x"], ["(not long) and (not cluster)", "(not long) and (cluster)"]),
        (["-m", "slow"], ["(not long) and (slow) and (not cluster)", "(not long) and (slow) and (cluster)"]),
        (["tests/unit/raft", "-x"], ["(not long) and (not cluster)"]),
        (["tests/cluster/test_crash.py::test_x"], ["(not long) and (cluster)"]),
        (["--long", "tests/cluster"], ["(cluster)"]),
        (["tests"], ["(not long) and (not cluster)", "(not long) and (cluster)"]),
    ],
)
def test_what_is_chosen_runs_in_whatever_tier_it_is(run, words, markers):
    run(*words)
    assert run.markers() == markers
    for options in run.pytest:
        assert {word for word in words if word not in ("--long", "-m", "slow")} <= set(options)


@pytest.mark.parametrize(
    ("statuses", "status"),
    [
        ({}, 0),
        ({"ruff": [0], "mypy": [3], "pytest": [1, 2]}, 3),
        ({"pytest": [0, 2]}, 2),
        ({"pytest": [NO_TESTS, 0]}, 0),
        ({"pytest": [NO_TESTS, 1]}, 1),
        ({"pytest": [0, NO_TESTS]}, 0),
        ({"pytest": [NO_TESTS, NO_TESTS]}, NO_TESTS),
    ],
)
def test_the_status_is_that_of_the_first_step_that_failed(run, statuses, status):
    assert run("--all", **statuses) == status
