"""Child processes import nothing from the working directory, which other users may be able to write."""

import subprocess
import sys

import pytest

from zraft.local.process import program_command, python_command, python_environment

pytestmark = pytest.mark.slow


@pytest.mark.parametrize(
    "command",
    [python_command("zraft.cli.main", "--version"), program_command("main", "--version")],
    ids=["module", "program"],
)
def test_a_file_named_like_a_standard_module_is_not_run(command, tmp_path, monkeypatch):
    for name in ("linecache", "warnings", "json"):
        (tmp_path / f"{name}.py").write_text("open('was-imported', 'w').close()")
    monkeypatch.setattr(sys, "path", [each for each in sys.path if each])  # as for an installed program
    subprocess.run(command, cwd=tmp_path, env=python_environment(), check=True, capture_output=True)
    assert not (tmp_path / "was-imported").exists()
