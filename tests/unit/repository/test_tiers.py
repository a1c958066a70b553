"""bin/test: test selection and exit status."""

import importlib.machinery
import importlib.util
import os
import re
import sys
from pathlib import Path
from types import SimpleNamespace

import pytest

from bin import checkout_files
from tests.conftest import CLUSTER_DIRECTORIES, DEFAULT_TIER

BIN = Path(__file__).resolve().parents[3] / "bin"
NO_TESTS = 5
SAMPLES = {
    "unit": set(),
    "slow": {"slow"},
    "essential slow": {"slow", "essential"},
    "thorough variant": {"slow", "essential", "thorough"},
    "thorough": {"thorough"},
    "simulation": {"simulation", "slow"},
    "long": {"long"},
    "repetition": {"repetition"},
    "repeated cluster": {"cluster", "repetition"},
    "cluster": {"cluster"},
    "essential": {"cluster", "essential"},
    "exclusive": {"cluster", "exclusive"},
    "long cluster": {"cluster", "long"},
    "installing": {"installs", "thorough"},
    "installing cluster": {"cluster", "installs", "long"},
}
"""One sample of each kind of test, with its markers."""
UNIT = {"unit", "slow", "essential slow", "thorough variant", "thorough", "simulation"}
CLUSTER = {"cluster", "essential"}
ISOLATION = "tests.isolation"


class Runs:
    """Runs bin/test with fake steps that return the given exit statuses."""

    def __init__(self, program):
        self.program = program
        self.pytest = []
        self.idle = []
        self.linters = []
        self.extras = []
        self.statuses = {}

    def run(self, name, command, capture=False, is_idle=False):
        module = "idle" if is_idle else "pytest" if "pytest" in command else command[0].removeprefix("tests.")
        {"pytest": self.pytest, "idle": self.idle, "isolation": []}.get(module, self.linters).append(command)
        status = self.statuses[module].pop(0) if self.statuses.get(module) else 0
        return self.program.Step(name, status, f"output of {module}\n" if capture else "", 1.0)

    def __call__(self, *words, **statuses):
        self.pytest, self.idle, self.linters, self.statuses = [], [], [], statuses
        return self.program.main(list(words))

    def selected(self):
        """Return the names of the sample tests that each pytest run selects. A run at idle priority comes last."""
        runs = self.pytest + self.idle
        expressions = [options[-1] if options[-2] == "-m" else DEFAULT_TIER for options in runs]
        return [{name for name in SAMPLES if matches(expression, SAMPLES[name])} for expression in expressions]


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
    monkeypatch.setitem(sys.modules, "checkout_files", checkout_files)
    program = load("bin_test", BIN / "test")
    runs = Runs(program)
    monkeypatch.setattr(program, "run", runs.run)
    monkeypatch.setattr(program, "sys", SimpleNamespace(platform="linux", exit=sys.exit))
    monkeypatch.delenv("ZRAFT_REQUIRE_ALL", raising=False)
    monkeypatch.setattr(program.setup_venv, "ensure_venv", runs.extras.append)
    monkeypatch.setenv("ZRAFT_TEST_ALL_PACKAGES", "")
    monkeypatch.setattr(program, "BYTECODE", str(BIN))  # as if the tests were compiled
    return runs


def test_exclusive_tests_share_the_machine_only_with_the_simulation_at_idle_priority(run, capsys):
    run("--all")
    assert run.selected() == [UNIT - {"simulation"}, CLUSTER, {"exclusive"}, {"installing"}, {"simulation"}]
    assert ["-n" in options for options in run.pytest] == [True, True, False, False]
    assert "output of idle" in capsys.readouterr().out


@pytest.mark.parametrize(
    ("words", "extra"), [([], "dev"), (["-x"], "dev"), (["--all"], "test"), (["-k", "a"], "test"), (["zraft"], "test")]
)
def test_only_the_default_tier_has_the_small_environment_and_may_miss_a_package(run, words, extra):
    run(*words)
    assert run.extras == [extra]
    assert bool(os.environ["ZRAFT_TEST_ALL_PACKAGES"]) == (extra == "test")


def test_long_exclusive_tests_have_the_machine_alone(run):
    run("--long")
    assert run.idle == []


@pytest.mark.parametrize("words", [["--all"], ["--long"], ["--long", "tests/cluster/test_crash.py"]])
def test_only_tests_that_install_packages_run_outside_the_network_namespace(run, words):
    run(*words)
    for command, names in zip(run.pytest + run.idle, run.selected(), strict=True):
        assert {"installs" in SAMPLES[name] for name in names} == {command[0] != ISOLATION}


@pytest.mark.parametrize("platform", ["linux", "darwin"])
def test_without_namespaces_all_tests_run_and_one_line_says_so(run, capsys, platform):
    run.program.sys.platform = platform
    assert run("--all", isolation=[1]) == 0
    assert run.selected() == [UNIT - {"simulation"} | {"installing"}, CLUSTER, {"exclusive"}, {"simulation"}]
    assert [command[0] for command in run.pytest] == ["pytest"] * 3
    assert capsys.readouterr().out.count("beyond loopback") == 1


def test_continuous_integration_requires_namespaces_on_linux(run, monkeypatch):
    monkeypatch.setenv("ZRAFT_REQUIRE_ALL", "1")
    with pytest.raises(SystemExit, match="output of isolation"):
        run("--all", isolation=[1])
    assert run.pytest == []
    run.program.sys.platform = "darwin"
    assert run("--all") == 0


def test_each_tier_adds_tests_to_the_previous_one_and_runs_each_once(run):
    expected = []
    for tier, added in [
        ([], ["unit", "essential slow", "essential"]),
        (["--all"], ["slow", "simulation", "thorough", "thorough variant", "cluster", "exclusive", "installing"]),
        (["--long"], ["long", "long cluster", "installing cluster", "repetition", "repeated cluster"]),
        (["--all", "--long"], []),
    ]:
        run(*tier)
        expected += added
        assert sorted(name for names in run.selected() for name in names) == sorted(expected), tier
    assert set(expected) == set(SAMPLES)


def test_the_essential_cluster_tests_run_in_parallel_with_the_unit_tests(run):
    run()
    assert run.selected() == [{"unit", "essential slow", "essential"}]
    assert "-n" in run.pytest[0]


def test_each_directory_is_collected_in_the_phase_that_selects_its_tests(run):
    run("--all", isolation=[1])
    directories = {path.parent.name for path in BIN.parent.glob("tests/[a-z]*/__init__.py")}
    other, *clusters = ({name for name in directories if f"--ignore=tests/{name}" not in words} for words in run.pytest)
    assert (other, clusters) == (directories - {*CLUSTER_DIRECTORIES, "simulation"}, [set(CLUSTER_DIRECTORIES)] * 2)
    assert "tests/simulation" in run.idle[0]


def test_a_fresh_clone_compiles_its_tests_in_one_process_first(run, monkeypatch, tmp_path):
    monkeypatch.setattr(run.program, "BYTECODE", str(tmp_path / "absent"))
    assert run(pytest=[2, 0]) == 0, "the real run reports errors of the collection"
    compiling, testing = run.pytest
    assert compiling == [*testing, "--collect-only", "-n", "0"]


@pytest.mark.parametrize(
    ("source", "tests"),
    [
        ("zraft", [""]),
        ("./zraft/io/", ["io"]),
        ("zraft/io/pipe.py", ["io/test_pipe.py", "io/test_pipe_ends.py", "io/test_read_end.py"]),
        ("zraft/io/untested.py", ["io"]),
        ("zraft/io/inner", ["io"]),
    ],
)
def test_a_source_path_selects_its_unit_tests(run, monkeypatch, tmp_path, source, tests):
    files = {"zraft/io/pipe.py": "class ReadEnd: ...", "zraft/io/untested.py": "", "zraft/io/inner/part.py": ""}
    files |= {f"tests/unit/io/test_{name}.py": "" for name in ("pipe", "pipe_ends", "pipeline", "read_end")}
    for name, text in files.items():
        (tmp_path / name).parent.mkdir(parents=True, exist_ok=True)
        (tmp_path / name).write_text(text)
    monkeypatch.setattr(run.program, "ROOT", tmp_path)
    monkeypatch.chdir(tmp_path)
    run(source, "-x")
    (command,) = run.pytest
    assert command[-len(tests) - 4 : -2] == ["1", *(str(Path("tests/unit", name)) for name in tests), "-x"]
    assert run.linters == []


def test_a_misspelled_source_path_is_an_error(run):
    with pytest.raises(SystemExit, match="zraft/recipes/queues does not exist"):
        run("zraft/recipes/queues")
    assert run.extras == []


@pytest.mark.parametrize("tier", [[], ["--all", "-x"]])
def test_each_tier_lints_and_checks_the_format_of_all_python_code(run, tier):
    run(*tier)
    check, formatting, mypy = run.linters
    assert (check[:2], formatting[:3], mypy[:1]) == (["ruff", "check"], ["ruff", "format", "--check"], ["mypy"])
    linted = {BIN.parent / word for word in set(check) & set(formatting)}
    scripts = checkout_files.shipped("[a-z]*/*.py", "benchmarks/**/*.py", "docs/**/*.py")
    assert scripts and [path for path in scripts if linted.isdisjoint((path, path.parent))] == []


def test_only_a_failing_linter_is_quoted(run, capsys):
    run(mypy=[1])
    printed = capsys.readouterr().out
    assert "output of mypy" in printed and "output of ruff" not in printed


def test_the_linters_are_pinned():
    """Otherwise their next release could fail an unchanged checkout."""
    assert len(re.findall(r"^\s+(ruff|mypy)==[\d.]+$", (BIN.parent / "setup.cfg").read_text(), re.MULTILINE)) == 2


@pytest.mark.parametrize(
    ("words", "selected"),
    [
        (["-k", "config", "-x"], [UNIT | {"installing"}, CLUSTER, {"exclusive"}]),
        (["-m", "slow"], [UNIT - {"unit", "thorough"}, set(), set()]),
        (["tests/unit/raft", "-x"], [UNIT | {"installing"}]),
        (["tests/cluster/test_crash.py::test_x"], [UNIT | CLUSTER | {"exclusive", "installing"}]),
        (
            ["--long", "tests/cluster"],
            [CLUSTER | {"repeated cluster", "long cluster"}, {"exclusive"}, {"installing", "installing cluster"}],
        ),
        (["tests"], [UNIT | {"installing"}, CLUSTER, {"exclusive"}]),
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
        ({"idle": [2]}, 2),
        ({"pytest": [NO_TESTS] * 4, "idle": [NO_TESTS]}, NO_TESTS),
    ],
)
def test_the_status_is_that_of_the_first_step_that_failed(run, statuses, status):
    assert run("--all", **statuses) == status
