"""Which Python the set-up takes, and what the programs in bin/ start."""

import importlib.util
import runpy
import sys
from pathlib import Path
from types import SimpleNamespace

import pytest

SOURCE = Path(__file__).resolve().parents[3] / "bin" / "setup_venv.py"
NAME = f"python{sys.version_info[0]}.{sys.version_info[1]}"


@pytest.fixture
def set_up():
    spec = importlib.util.spec_from_file_location("setup_venv", SOURCE)
    module = importlib.util.module_from_spec(spec)
    spec.loader.exec_module(module)
    return module


@pytest.fixture
def other(tmp_path, monkeypatch):
    """Another build of this Python, the only one that is found."""
    program = tmp_path / NAME
    program.touch(mode=0o755)
    monkeypatch.setattr("shutil.which", lambda name, path: str(program) if (name, path) == (NAME, "/usr/bin") else None)
    return str(program)


@pytest.mark.parametrize(
    ("here", "there", "takes_the_other"),
    [(1.0, 0.8, True), (1.0, 0.95, False), (1.0, 2.0, False), (1.0, None, False), (None, 2.0, True)],
)
def test_another_build_is_taken_if_it_is_faster_by_a_tenth(set_up, other, monkeypatch, here, there, takes_the_other):
    monkeypatch.setattr(set_up, "_seconds_of", {sys.executable: here, other: there}.get)
    assert set_up._fastest_python() == (other if takes_the_other else sys.executable)


def test_where_none_can_make_virtualenvs_it_says_what_to_install(set_up, other, monkeypatch):
    monkeypatch.setattr(set_up, "_seconds_of", lambda python: None)
    with pytest.raises(set_up.SetUpFailed, match=f"apt install {NAME}-venv"):
        set_up._fastest_python()


def test_how_fast_one_is_is_measured(set_up):
    assert 0 < set_up._seconds_of(sys.executable) < 1
    assert set_up._seconds_of("/nowhere/python") is None


@pytest.mark.parametrize("program", sorted(SOURCE.parent.glob("zraft-*")), ids=lambda path: path.name)
def test_each_program_starts_the_installed_one_of_its_name(program, monkeypatch):
    started = []
    monkeypatch.setitem(sys.modules, "setup_venv", SimpleNamespace(run=started.append))
    runpy.run_path(str(program))
    assert started == [program.name]
