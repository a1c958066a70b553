"""bin/test: test selection and exit status."""

import importlib.machinery
import importlib.util
import re
import sys
from pathlib import Path

import pytest

from tests.conftest import CLUSTER_DIRECTORIES

BIN = Path(__file__).resolve().parents[3] / "bin"
NO_TESTS = 5
SAMPLES = {
    "unit": set(),
    "slow": {"slow"},
    "property": {"hypothesis"},
    "thorough": {"thorough"},
    "long": {"long"},
    "cluster": {"cluster"},
    "essential": {"cluster", "essential"},
    "long cluster": {"cluster", "long"},
}
"""One sample of each kind of test, with its markers."""
PARALLEL = {"unit", "slow", "property", "thorough"}
SERIAL = {"cluster", "essential"}


class Runs:
    """Runs bin/test with fake steps that return the given exit statuses."""

    def __init__(self, program):
        self.program = program
        self.pytest = []
        self.linters = []
        self.statuses = {}

    def run(self, command, capture=False):
        module = command[0]
        (self.pytest if module == "pytest" else self.linters).append(command)
        status = self.statuses[module].pop(0) if module in self.statuses else 0
        return self.program.Step(command, status, f"output of {module}\n" if capture else "", 1.0)

    def __call__(self, *words, **statuses):
        self.pytest, self.linters, self.statuses = [], [], statuses
        return self.program.main(list(words))

    def selected(self):
        """Return the names of the sample tests that each pytest run selects."""
        assert all(options[-2] == "-m" for options in self.pytest)
        return [{name for name in SAMPLES if matches(options[-1], SAMPLES[name])} for options in self.pytest]


def matches(expression, markers):
    """Evaluate a marker expression, which is valid Python. An unknown marker raises NameError."""
    return eval(expression, {marker: marker in markers for marker in set().union(*SAMPLES.values())})


def load(name, path):
    loader = importlib.machinery.SourceFileLoader(name, str(path))
    module = importlib.util.module_from_spec(importlib.util.spec_from_loader(name, loader))
    loader.exec_module(module)
    return module


@pytest.fixture
def run(monkeypatch):
    monkeypatch.setattr(sys, "dont_write_bytecode", True)
    monkeypatch.setitem(sys.modules, "setup_venv", load("setup_venv", BIN / "setup_venv.py"))
    program = load("bin_test", BIN / "test")
    runs = Runs(program)
    monkeypatch.setattr(program, "run", runs.run)
    monkeypatch.setattr(program.setup_venv, "ensure_venv", lambda extra: None)
    monkeypatch.setattr(program, "BYTECODE", str(BIN))  # as if the tests were compiled
    return runs


def test_the_full_set_of_cluster_tests_runs_last_and_serially(run):
    run("--all")
    assert run.selected() == [PARALLEL, SERIAL]
    assert ["-n" in options for options in run.pytest] == [True, False]


def test_each_tier_adds_tests_to_the_previous_one_and_runs_each_once(run):
    expected = []
    for tier, added in [
        (["--quick"], ["unit"]),
        ([], ["slow", "property", "essential"]),
        (["--all"], ["thorough", "cluster"]),
        (["--long"], ["long", "long cluster"]),
        (["--all", "--long"], []),
    ]:
        run(*tier)
        expected += added
        assert sorted(name for names in run.selected() for name in names) == sorted(expected), tier
    assert set(expected) == set(SAMPLES)


def test_the_essential_cluster_tests_run_in_parallel(run):
    run()
    assert run.selected()[-1] == {"essential"}
    assert "-n" in run.pytest[-1]


def test_each_directory_is_collected_in_the_phase_that_selects_its_tests(run):
    run()
    directories = {path.parent.name for path in BIN.parent.glob("tests/[a-z]*/__init__.py")}
    other, cluster = ({name for name in directories if f"--ignore=tests/{name}" not in words} for words in run.pytest)
    assert (other, cluster) == (directories - set(CLUSTER_DIRECTORIES), set(CLUSTER_DIRECTORIES))


def test_a_fresh_clone_compiles_its_tests_in_one_process_first(run, monkeypatch, tmp_path):
    monkeypatch.setattr(run.program, "BYTECODE", str(tmp_path / "absent"))
    assert run("--quick", pytest=[2, 0]) == 0, "the real run reports errors of the collection"
    compiling, testing = run.pytest
    assert compiling == [*testing, "--collect-only", "-n", "0"]


def test_only_the_quick_tier_ignores_slow_modules(run):
    slow, fast = (f"--ignore=tests/simulation/test_{name}.py" for name in ("simulated_seeds", "scenarios"))
    run("--quick")
    assert slow in run.pytest[0] and fast not in run.pytest[0]
    run()
    assert slow not in run.pytest[0]


@pytest.mark.parametrize("tier", [["--quick"], [], ["--all", "-x"]])
def test_each_tier_lints_and_checks_the_format_of_all_python_code(run, tier):
    run(*tier)
    check, formatting, mypy = run.linters
    assert (check[:2], formatting[:3], mypy) == (["ruff", "check"], ["ruff", "format", "--check"], ["mypy"])
    assert {path.parent.name for path in BIN.parent.glob("[a-z]*/*.py")} <= set(check) & set(formatting)


def test_only_a_failing_linter_is_quoted(run, capsys):
    run(mypy=[1])
    printed = capsys.readouterr().out
    assert "output of mypy" in printed and "output of ruff" not in printed


def test_the_linters_are_pinned():
    """Otherwise their next release could fail an unchanged checkout."""
    assert len(re.findall(r"^ +(ruff|mypy)==[\d.]+$", (BIN.parent / "setup.cfg").read_text(), re.MULTILINE)) == 2


@pytest.mark.parametrize(
    ("words", "selected"),
    [
        (["-k", "config", "-x"], [PARALLEL, SERIAL]),
        (["-m", "slow"], [{"slow"}, set()]),
        (["tests/unit/raft", "-x"], [PARALLEL]),
        (["tests/cluster/test_crash.py::test_x"], [SERIAL]),
        (["--long", "tests/cluster"], [SERIAL | {"long cluster"}]),
        (["tests"], [PARALLEL, SERIAL]),
    ],
)
def test_an_explicit_selection_overrides_the_tier_and_skips_the_linters(run, words, selected):
    run(*words)
    assert run.selected() == selected
    assert run.linters == []
    for options in run.pytest:
        assert {word for word in words if word not in ("--long", "-m", "slow")} <= set(options)


@pytest.mark.parametrize(
    ("statuses", "status"),
    [
        ({}, 0),
        ({"ruff": [0, 1]}, 1),
        ({"ruff": [0, 0], "mypy": [3], "pytest": [1, 2]}, 3),
        ({"pytest": [0, 2]}, 2),
        ({"pytest": [NO_TESTS, 0]}, 0),
        ({"pytest": [NO_TESTS, 1]}, 1),
        ({"pytest": [0, NO_TESTS]}, 0),
        ({"pytest": [NO_TESTS, NO_TESTS]}, NO_TESTS),
    ],
)
def test_the_status_is_that_of_the_first_step_that_failed(run, statuses, status):
    assert run("--all", **statuses) == status
