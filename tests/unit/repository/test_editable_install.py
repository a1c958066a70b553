"""`pip install -e`, which the scripts in bin/ and `uv run` use too."""

import configparser
import shutil
import subprocess
import sys
import tomllib
import zipfile
from pathlib import Path

import pytest

from tests.missing_packages import needs

ROOT = Path(__file__).resolve().parents[3]


def test_uv_and_zraft_env_require_the_python_of_setup_cfg():
    setup = configparser.ConfigParser()
    setup.read(ROOT / "setup.cfg")
    project = tomllib.loads((ROOT / "pyproject.toml").read_text())["project"]
    required = setup["options"]["python_requires"]
    del project["dynamic"]
    assert project == {"name": setup["metadata"]["name"], "requires-python": required}
    assert f"\nPYTHON={required.removeprefix('>=')}\n" in (ROOT / "deploy/zraft-env").read_text()


@pytest.mark.slow
def test_an_editable_install_is_a_plain_path_entry(tmp_path):
    """An import hook would hide zraft from mypy, and from a program that is saved beside the clone."""
    needs("setuptools.command.bdist_wheel")  # since version 70.1
    for name in ("setup.cfg", "pyproject.toml", "README.md", "LICENSE", "zraft/__init__.py", "zraft/version.py"):
        (tmp_path / name).parent.mkdir(exist_ok=True)
        shutil.copy(ROOT / name, tmp_path / name)
    build = "from setuptools.build_meta import build_editable; build_editable('.')"
    done = subprocess.run([sys.executable, "-I", "-c", build], cwd=tmp_path, check=True, capture_output=True, text=True)
    assert "defined outside of `pyproject.toml` is ignored" not in done.stderr, "list each field under `dynamic`"
    with zipfile.ZipFile(next(tmp_path.glob("*.whl"))) as wheel:
        entries = [wheel.read(name).decode().strip() for name in wheel.namelist() if name.endswith(".pth")]
    assert entries == [str(tmp_path)]
