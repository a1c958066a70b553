"""The checks and tests work on machines that are set up differently."""

import os
import subprocess
import sys
from pathlib import Path
from types import SimpleNamespace

import pytest

from tests.conftest import DEFAULT_TIER, pytest_ignore_collect
from tests.wording import mentions

pytestmark = pytest.mark.slow

ROOT = Path(__file__).resolve().parents[3]


def python(program, **variables):
    environment = {name: value for name, value in os.environ.items() if not name.lower().endswith("_proxy")}
    command = [sys.executable, "-c", program]
    return subprocess.run(command, cwd=ROOT, env=environment | variables, capture_output=True, text=True)


def test_the_tests_bypass_a_proxy_and_raise_the_file_limit():
    program = """
import resource, urllib.request
resource.setrlimit(resource.RLIMIT_NOFILE, (256, 512))
import tests.conftest
hosts = ("127.0.0.1:7101", "localhost", "mirror.test", "index.test")
print(resource.getrlimit(resource.RLIMIT_NOFILE)[0], *filter(urllib.request.proxy_bypass, hosts))
"""
    done = python(program, http_proxy="http://127.0.0.1:9", NO_PROXY="mirror.test")
    assert done.stdout == "512 127.0.0.1:7101 localhost mirror.test\n", done.stderr


def test_the_tests_ignore_the_variables_of_the_users_cluster():
    program = "import os, tests.conftest; print(*os.environ)"
    own = dict.fromkeys(["ZRAFT_ENDPOINTS", "ZRAFT_CREDENTIALS", "ZRAFT_CLUSTER_KEY_DATA", "ZRAFT_PYTHON"], "x")
    kept = python(program, **own, ZRAFT_REQUIRE_ALL="1").stdout.split()
    assert "ZRAFT_REQUIRE_ALL" in kept and own.keys().isdisjoint(kept)


# None in sys.modules is not the same: it raises an error where a search would merely find nothing.
PYTEST_WITHOUT = """
import sys, pytest
from importlib.machinery import PathFinder
find = PathFinder.find_spec
PathFinder.find_spec = lambda name, *args, **kwargs: None if name == {package!r} else find(name, *args, **kwargs)
sys.exit(pytest.main({arguments}))
"""


def plain_pytest(*arguments, without="flask", **variables):
    arguments = ["-q", "-p", "no:cacheprovider", *map(str, arguments)]
    program = PYTEST_WITHOUT.format(package=without, arguments=arguments)
    variables = {"ZRAFT_REQUIRE_ALL": "", "ZRAFT_TEST_ALL_PACKAGES": "", **variables}
    done = python(program, PYTEST_DISABLE_PLUGIN_AUTOLOAD="1", **variables)
    return done.returncode, done.stdout + done.stderr


def test_plain_pytest_names_the_command_that_installs_a_required_package():
    status, output = plain_pytest(without="pytest_timeout")
    assert status != 0 and "Traceback" not in output
    assert mentions(output, "pytest_timeout ... bin/test ... pip install -e '.[dev]'")


def test_plain_pytest_says_in_one_line_how_to_get_the_other_packages():
    files = [f"tests/unit/raft/test_{name}.py" for name in ("progress", "log", "leader_check_quorum")]
    status, output = plain_pytest("-p", "pytest_timeout", *files, without="hypothesis")
    assert status == 0 and mentions(output, "passed, 2 skipped")
    assert output.count("pip install -e '.[test]'") == 1


def test_plain_pytest_skips_a_directory_whose_fixtures_need_another_package():
    others = [f"--ignore={path}" for path in (ROOT / "tests").iterdir() if path.name != "web"]
    assert "1 skipped in" in plain_pytest("-p", "pytest_timeout", "-m", "cluster", *others, without="playwright")[1]


@pytest.mark.sample(1)
@pytest.mark.parametrize(
    ("module", "variables", "outcome"),
    [
        ("flask", {}, "3 skipped"),
        ("flask", {"ZRAFT_TEST_ALL_PACKAGES": "1"}, "1 failed, 2 errors"),
        ("flask", {"ZRAFT_REQUIRE_ALL": "1"}, "1 failed, 2 errors"),
        ("zraft.misspelled", {}, "1 failed, 2 errors"),
    ],
)
def test_only_plain_pytest_skips_and_only_for_another_package(tmp_path, module, variables, outcome):
    (tmp_path / "directory").mkdir()
    (tmp_path / "directory/conftest.py").write_text(f"import {module}")
    (tmp_path / "test_file.py").write_text(f"import {module}")
    (tmp_path / "test_function.py").write_text(f"def test_it(): import {module}")
    options = "-p", "tests.missing_packages", "--continue-on-collection-errors", "-c", os.devnull, "--rootdir", tmp_path
    # --confcutdir keeps pytest out of the parent directories, where other users may deny access.
    assert outcome in plain_pytest(*options, "--confcutdir", tmp_path, tmp_path, **variables)[1]


PINNED = "tests/unit/statemachine/test_machine_replicated_rejections.py"


@pytest.mark.sample(1)
@pytest.mark.parametrize("selection", [[], ["-k", "level_2"], ["-m", "thorough"], [PINNED]])
def test_plain_pytest_runs_thorough_tests_only_if_they_are_selected(selection):
    options = "-p", "pytest_timeout", "--collect-only", "-o", f"testpaths={PINNED}"
    status, output = plain_pytest(*options, *selection)
    assert status == 0 and ("random_level_2_commands" in output) == bool(selection)


def test_the_default_tier_imports_no_file_without_a_test_of_its_own():
    def is_ignored(name, markers=DEFAULT_TIER):
        return pytest_ignore_collect(ROOT / "tests" / name, SimpleNamespace(option=SimpleNamespace(markexpr=markers)))

    others = ["cluster/test_stalled_actors.py", "simulation/test_congested_port.py", "unit/etcd", "web"]
    assert all(map(is_ignored, others)) and not any(is_ignored(name, "not long") for name in others)
    own = ["cluster", "cluster/test_crash.py", "simulation/test_simulated_seeds.py", "simulation/test_scenarios.py"]
    assert not any(map(is_ignored, own))


def test_mypy_checks_for_linux_on_macos_too(monkeypatch):
    from mypy.main import process_options

    monkeypatch.chdir(ROOT)
    monkeypatch.setattr(sys, "platform", "darwin")
    assert process_options(["--config-file=pyproject.toml", "zraft/version.py"])[1].platform == "linux"
