"""The checks and tests work on machines that are set up differently."""

import os
import subprocess
import sys
from pathlib import Path

import pytest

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


@pytest.mark.parametrize("module", ["hypothesis", "pytest_timeout", "flask"])
def test_plain_pytest_names_the_command_that_installs_a_missing_package(tmp_path, module):
    (tmp_path / "test_application.py").write_text("import flask")
    arguments = ["-q", "-p", "tests.conftest", "-p", "no:cacheprovider", "--rootdir", str(tmp_path), str(tmp_path)]
    program = f"import sys, pytest; sys.modules[{module!r}] = None; sys.exit(pytest.main({arguments}))"
    done = python(program, PYTEST_DISABLE_PLUGIN_AUTOLOAD="1")
    output = done.stdout + done.stderr
    assert done.returncode != 0 and "Traceback" not in output
    assert mentions(output, f"{module} ... bin/test ... pip install -e '.[test]'")


def test_mypy_checks_for_linux_on_macos_too(monkeypatch):
    from mypy.main import process_options

    monkeypatch.chdir(ROOT)
    monkeypatch.setattr(sys, "platform", "darwin")
    assert process_options(["--config-file=pyproject.toml", "zraft/version.py"])[1].platform == "linux"
