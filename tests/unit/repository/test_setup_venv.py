"""The programs in bin/: what they install on first use, and what they start."""

import importlib.util
import os
import re
import runpy
import shutil
import subprocess
import sys
import sysconfig
import venv
import zipfile
from pathlib import Path
from types import SimpleNamespace

import pytest

from bin.checkout_files import shipped
from tests.wording import facts, mentions

SOURCE = Path(__file__).resolve().parents[3] / "bin" / "setup_venv.py"
NAME = f"python{sys.version_info[0]}.{sys.version_info[1]}"
OPTIMIZED = {"options": "'--enable-optimizations'"}


@pytest.fixture
def set_up():
    spec = importlib.util.spec_from_file_location("setup_venv", SOURCE)
    module = importlib.util.module_from_spec(spec)
    spec.loader.exec_module(module)
    return module


@pytest.fixture
def add_python(set_up, tmp_path, monkeypatch):
    """Return a function that puts an imaginary interpreter on the PATH. `python3` is a slow one, and runs set-up."""
    pythons = {}
    monkeypatch.setenv("PATH", "")
    monkeypatch.setattr(
        set_up, "_probe", lambda path: pythons.get(os.path.realpath(path)) if os.path.exists(path) else None
    )

    def add(directory, version=(3, 12, 1), file=None, **fields):
        name = f"python{version[0]}.{version[1]}"
        path = tmp_path / directory / (file or name)
        path.parent.mkdir(exist_ok=True)
        path.touch(0o755)
        os.environ["PATH"] += f"{os.pathsep}{path.parent}"
        usual = {"name": name, "version": version, "prefix": directory, "options": "", "has_ensurepip": True}
        pythons[str(path)] = SimpleNamespace(executable=str(path), **usual | fields)
        return str(path)

    running = SimpleNamespace(executable=add("default", file="python3"), prefix="default", base_prefix="default")
    monkeypatch.setattr(set_up, "sys", SimpleNamespace(**vars(sys) | vars(running) | {"argv": ["program"]}))
    monkeypatch.setattr(set_up, "_report", lambda text: print(text, file=sys.stderr))
    return add


@pytest.fixture
def commands(set_up, add_python, tmp_path, monkeypatch):
    """Record the commands that set-up would run, and keep its files in a temporary directory."""
    recorded, link = [], tmp_path / "python"

    def record(command, lock, log):
        recorded.append(command)
        if "venv" in command:
            link.unlink(missing_ok=True)
            link.symlink_to(command[0])
        if "--editable" in command:
            Path(set_up.VENV_CLI).touch()
        return 0, []

    monkeypatch.setattr(set_up, "MARKER", str(tmp_path / "marker"))
    monkeypatch.setattr(set_up, "LOCK", str(tmp_path / "lock"))
    monkeypatch.setattr(set_up, "VENV_PYTHON", str(link))
    monkeypatch.setattr(set_up, "VENV_CLI", str(tmp_path / "zraft-cli"))
    monkeypatch.setattr(set_up, "_has_pip", lambda: True)
    monkeypatch.setattr(set_up, "_run", record)
    monkeypatch.setattr(set_up, "_is_usable_venv", link.exists)
    monkeypatch.setattr(set_up, "_run_cli_here", lambda: None)
    monkeypatch.setattr("os.execv", lambda path, arguments: None)
    return recorded


def installed(set_up, commands):
    return [command[-1].removeprefix(set_up.ROOT) for command in commands if "--editable" in command]


def created_with(commands):
    return [command[0] for command in commands if "venv" in command]


@pytest.mark.parametrize("fields", [OPTIMIZED, {"prefix": "/usr"}], ids=["by its options", "by a distribution"])
def test_an_optimized_build_replaces_a_slow_default(set_up, commands, add_python, capsys, fields):
    add_python("slow")
    add_python("incomplete", has_ensurepip=False, **OPTIMIZED)
    fast = add_python("fast", **fields)
    set_up.run("zraft-cli")
    assert created_with(commands) == [fast]
    assert mentions(capsys.readouterr().err, f"{fast} ... optimizations ... ZRAFT_PYTHON")


def test_another_version_never_replaces_the_default(set_up, commands, add_python):
    add_python("older", (3, 11, 2), **OPTIMIZED)
    add_python("newer", (3, 13, 0), **OPTIMIZED)
    add_python("free-threaded", name="python3.12t", **OPTIMIZED)
    set_up.run("zraft-cli")
    assert created_with(commands) == [set_up.sys.executable]


@pytest.mark.parametrize("how", ["command line", "activated virtualenv", "variable", "optimized default"])
def test_a_chosen_or_optimized_interpreter_is_kept(set_up, commands, add_python, monkeypatch, how):
    add_python("fast", **OPTIMIZED)
    if how == "command line":
        set_up.sys.executable = add_python("chosen")
    elif how == "activated virtualenv":
        set_up.sys.prefix = "virtualenv"
    elif how == "variable":
        monkeypatch.setenv("ZRAFT_PYTHON", set_up.sys.executable)
    else:
        add_python("default", file="python3", **OPTIMIZED)
    set_up.run("zraft-cli")
    assert created_with(commands) == [set_up.sys.executable]


def test_only_the_variable_changes_the_interpreter_of_an_existing_virtualenv(set_up, commands, add_python, monkeypatch):
    set_up.run("zraft-etcd")
    add_python("fast", **OPTIMIZED)
    set_up.run("zraft-cli")
    other = add_python("other", (3, 13, 0))
    for value in (other, other, add_python("wrapper", (3, 13, 0), prefix="other"), ""):
        monkeypatch.setenv("ZRAFT_PYTHON", value)
        set_up.run("zraft-cli")
    assert created_with(commands) == [set_up.sys.executable, other]
    assert installed(set_up, commands) == ["[etcd]", "[etcd]"]


@pytest.mark.parametrize(
    ("fields", "error"),
    [
        (None, "ZRAFT_PYTHON=missing is not ... Python"),
        ({"version": (3, 9, 18)}, "3.10 or newer ... 3.9.18 ... install"),
        ({"has_ensurepip": False}, "apt install python3.12-venv"),
    ],
)
def test_an_unusable_interpreter_leaves_the_virtualenv_alone(set_up, commands, add_python, monkeypatch, fields, error):
    set_up.run("zraft-cli")
    monkeypatch.setenv("ZRAFT_PYTHON", add_python("other", file="python", **fields) if fields else "missing")
    with pytest.raises(SystemExit, match=facts(error)):
        set_up.run("zraft-cli")
    monkeypatch.delenv("ZRAFT_PYTHON")
    set_up.run("zraft-cli")
    assert installed(set_up, commands) == [""]


@pytest.mark.parametrize("change", ["upgraded", "removed"])
def test_the_set_up_is_repeated_after_its_python_has_changed(set_up, commands, add_python, monkeypatch, capsys, change):
    link = Path(add_python("system", **OPTIMIZED))
    set_up.run("zraft-etcd")
    link.unlink()
    if change == "upgraded":
        link.symlink_to(add_python("system", (3, 13, 0)))
        monkeypatch.setattr(set_up, "_is_usable_venv", lambda: False)
    for _ in range(2):
        set_up.run("zraft-cli")
    assert len(created_with(commands)) == 2 and installed(set_up, commands) == ["[etcd]", "[etcd]"]
    assert change in capsys.readouterr().err


@pytest.mark.slow
def test_the_probe_describes_only_a_real_python(set_up, tmp_path, monkeypatch):
    (tmp_path / "json.py").write_text("raise SystemExit('the wrong json')")
    monkeypatch.chdir(tmp_path)
    python = set_up._probe(sys.executable)
    assert (python.name, python.version) == (NAME + sys.abiflags, list(sys.version_info[:3]))
    assert python.prefix == os.path.realpath(sys.base_prefix) and os.path.samefile(python.executable, sys.executable)
    assert [set_up._probe(program) for program in ("true", "false", "echo", "./missing", "./json.py")] == [None] * 5


def test_a_virtualenv_that_uv_has_emptied_is_repaired_with_its_extras(set_up, commands, capsys):
    set_up.run("zraft-etcd")
    os.remove(set_up.VENV_CLI)
    for _ in range(2):
        set_up.run("zraft-cli")
    assert len(created_with(commands)) == 1 and installed(set_up, commands) == ["[etcd]", "[etcd]"]
    assert "uninstalled" in capsys.readouterr().err


@pytest.fixture
def packages(set_up, tmp_path, monkeypatch):
    """Create a real `.venv` without pip, as `uv venv` does, and return its package directory."""
    for name in ("VENV", "VENV_PYTHON", "VENV_CLI", "MARKER", "LOCK"):
        monkeypatch.setattr(set_up, name, str(tmp_path / os.path.relpath(getattr(set_up, name), set_up.ROOT)))
    monkeypatch.setattr(set_up, "_install", lambda extra, lock: Path(set_up.VENV_CLI).touch())
    venv.create(set_up.VENV, symlinks=True)
    (directory,) = Path(set_up.VENV).glob("lib/*/site-packages")
    return directory


@pytest.fixture
def add_tool(set_up, tmp_path, monkeypatch):
    """Hide ensurepip and the machine's package tools. Return a function that puts a shell script on the PATH."""
    (tools := tmp_path / "the tools").mkdir()
    for name in ("sh", "cp"):
        (tools / name).symlink_to(shutil.which(name))
    monkeypatch.setenv("PATH", str(tools))
    monkeypatch.setattr(set_up, "PROBE", set_up.PROBE.replace("import ensurepip", "raise ImportError"))
    monkeypatch.setenv("WHEEL", str(tmp_path / "pip-1-py3-none-any.whl"))
    with zipfile.ZipFile(os.environ["WHEEL"], "w") as wheel:
        wheel.writestr("pip/__main__.py", "import os, sys\nif '--help' not in sys.argv: os.mkdir(sys.prefix + '/pip')")

    def add(name, script):
        (tools / name).write_text(f"#!/bin/sh\n{script}\n")
        (tools / name).chmod(0o755)

    return add


DOWNLOAD = 'cp "$WHEEL" .'
WITHOUT_LISTS = 'case "$*" in *Lists=*update) : >lists;; *Lists=*download*) test -e lists;; *) exit 100;; esac'


@pytest.mark.slow
@pytest.mark.parametrize(
    ("source", "tools"),
    [
        ("pip3", {"pip3": DOWNLOAD}),
        ("uv", {"pip3": ": >pip-unusable.whl", "uv": DOWNLOAD}),
        ("apt-get", {"uv": "exit 1", "apt-get": 'test "$1" = download', "dpkg-deb": DOWNLOAD}),
        ("apt-get", {"apt-get": WITHOUT_LISTS, "dpkg-deb": DOWNLOAD}),
    ],
)
def test_without_ensurepip_the_first_working_tool_provides_pip(set_up, packages, add_tool, capsys, source, tools):
    shutil.rmtree(set_up.VENV)
    for name, script in tools.items():
        add_tool(name, script)
    set_up.ensure_venv("plain")
    assert Path(set_up.VENV, "pip").exists() and set_up._is_finished("plain")
    assert re.findall(r"downloading pip with (.*)", capsys.readouterr().err)[-1] == source


@pytest.mark.slow
def test_a_virtualenv_without_pip_keeps_its_packages(set_up, packages, add_tool, capsys):
    (packages / "own.py").touch()
    add_tool("uv", "echo no network; exit 1")
    with pytest.raises(SystemExit, match=facts("ensurepip ... apt install")):
        set_up.ensure_venv("plain")
    assert "no network" in capsys.readouterr().err
    add_tool("uv", DOWNLOAD)
    set_up.ensure_venv("plain")
    assert (packages / "own.py").exists() and Path(set_up.VENV, "pip").exists()


@pytest.mark.slow
def test_a_virtualenv_of_another_python_version_is_not_usable(set_up, packages):
    assert set_up._is_usable_venv()
    packages.parent.rename(packages.parent.with_name("python3.9"))
    assert not set_up._is_usable_venv()


@pytest.mark.slow
def test_a_partly_installed_pip_counts_as_missing(set_up, packages):
    for name in ("pip/__init__.py", "pip-1.dist-info/METADATA", "pip-1.dist-info/RECORD"):
        assert not set_up._has_pip()
        (packages / name).parent.mkdir(exist_ok=True)
        (packages / name).write_text("# some text")
    assert set_up._has_pip()


def test_each_program_installs_its_extra_once(set_up, commands):
    for program in ("zraft-cli", "zraft-etcd", "zraft-node", "zraft-etcd"):
        set_up.run(program)
    assert installed(set_up, commands) == ["", "[etcd]"]
    set_up.ensure_venv("test")
    set_up.run("zraft-etcd")
    assert installed(set_up, commands) == ["", "[etcd]", "[test]"]


def test_an_extra_that_cannot_be_fetched_leaves_the_other_programs_working(set_up, commands, monkeypatch):
    set_up.run("zraft-cli")
    monkeypatch.setattr(set_up, "_run", lambda command, lock, log: (1, ["no network"]))
    with pytest.raises(SystemExit, match="set-up failed"):
        set_up.run("zraft-web")
    assert set_up._is_finished("plain") and not set_up._is_finished("web")


def test_extras_that_do_not_include_each_other_are_both_kept(set_up, commands):
    for extra in ("web", "docs", "web", "plain", "etcd", "docs", "test", "docs"):
        set_up.ensure_venv(extra)
    assert installed(set_up, commands) == ["[web]", "[docs,web]", "[docs,etcd]", "[test]"]


@pytest.fixture
def edit(set_up, tmp_path, monkeypatch):
    """Return a function that replaces text in a copy of the project's configuration."""
    for name in ("setup.cfg", "pyproject.toml"):
        shutil.copy(Path(set_up.ROOT, name), tmp_path)
    monkeypatch.setattr(set_up, "ROOT", str(tmp_path))

    def replace(name, old, new):
        text = (tmp_path / name).read_text()
        assert old in text
        (tmp_path / name).write_text(text.replace(old, new))

    return replace


@pytest.mark.parametrize(
    ("name", "old", "new", "set_ups"),
    [
        ("setup.cfg", "timeout = 600", "timeout = 60", 1),
        ("pyproject.toml", "line-length = 120", "line-length = 100", 1),
        ("pyproject.toml", "[tool.mypy]", "[[tool.mypy.overrides]]\nstrict = false\n\n[tool.mypy]", 1),
        ("setup.cfg", "click>=", "click>", 2),
        ("setup.cfg", "zraft-sim =", "zraft-simulator =", 2),
        ("pyproject.toml", "setuptools>=", "setuptools>", 2),
    ],
)
def test_only_a_change_to_the_installation_repeats_the_set_up(set_up, commands, edit, name, old, new, set_ups):
    set_up.run("zraft-cli")
    edit(name, old, new)
    set_up.run("zraft-cli")
    assert len(installed(set_up, commands)) == set_ups


def test_one_set_up_follows_a_change_and_names_it(set_up, commands, edit, capsys):
    set_up.run("zraft-etcd")
    assert "setup.cfg" not in capsys.readouterr().err
    edit("setup.cfg", "click>=", "click>")
    for program in ("zraft-cli", "zraft-web", "zraft-etcd"):
        set_up.run(program)
    assert installed(set_up, commands) == ["[etcd]", "[etcd]"]
    assert "setup.cfg" in capsys.readouterr().err


@pytest.mark.slow
@pytest.mark.skipif(sys.prefix == sys.base_prefix, reason="the tests do not run in a virtualenv")
def test_the_cli_runs_without_a_second_interpreter_and_ignores_the_packages_of_the_first(tmp_path):
    user_packages = Path(sysconfig.get_path("purelib", "posix_user", {"userbase": str(tmp_path)}))
    user_packages.mkdir(parents=True)
    (user_packages / "click.py").write_text("raise SystemExit('the wrong click')")
    code = f"""
import os, sys, setup_venv
assert {str(user_packages)!r} in sys.path
setup_venv.VENV, setup_venv.VENV_PYTHON, setup_venv.ensure_venv = {sys.prefix!r}, {sys.executable!r}, len
del os.execv
setup_venv.run("zraft-cli")
"""
    command = [Path(sys.executable).resolve(), "-Bc", code, "--version"]
    environment = {"PYTHONUSERBASE": str(tmp_path)}
    assert subprocess.check_output(command, cwd=SOURCE.parent, env=environment, text=True).startswith("zraft-cli ")


@pytest.mark.parametrize("extra", ["plain", "test"])
def test_no_step_imports_from_the_working_directory(set_up, commands, extra):
    set_up.ensure_venv(extra)
    options = {(each[each.index("-m") + 1], "-I" in each[: each.index("-m")]) for each in commands if "-m" in each}
    assert options == {("venv", True), ("ensurepip", True)}


@pytest.mark.slow
def test_pip_sees_pythonpath_but_not_the_working_directory(set_up, tmp_path):
    """Nix and environment modules provide the dependencies through PYTHONPATH, often without a package index."""
    for directory in ("provided", "working"):
        (tmp_path / directory).mkdir()
        (tmp_path / directory / "pip.py").write_text(f"import sys; print({directory!r}, sys.argv[1], sys.argv[-1])")
    (tmp_path / "working" / "runpy.py").write_text("raise SystemExit(1)")
    command, environment = [sys.executable, *set_up._pip_install("x")[1:]], {"PYTHONPATH": str(tmp_path / "provided")}
    output = subprocess.check_output(command, cwd=tmp_path / "working", env=os.environ | environment, text=True)
    assert output == "provided install x\n"


def test_wheels_are_preferred_to_newer_sources(set_up, commands):
    set_up.ensure_venv("etcd")
    assert ["--prefer-binary" in command for command in commands if "pip" in command] == [True]


@pytest.mark.parametrize(
    ("results", "tools"),
    [
        ([(0, [])], ["uv"]),
        ([(0, ["Looking in indexes: https://pypi.org/simple, file:///wheels"])], ["uv"]),
        ([(0, ["Looking in indexes: https://mirror.test/simple"])], ["pip"]),
        ([(1, [])], ["pip"]),
        ([(0, []), (2, [])], ["uv", "pip"]),
    ],
)
def test_uv_installs_the_test_extra_unless_it_fails_or_pip_has_a_private_index(set_up, monkeypatch, results, tools):
    commands, results = [], iter(results)
    monkeypatch.setattr(set_up, "_run", lambda command, lock, log: commands.append(command) or next(results, (0, [])))
    set_up._install("test", None)
    assert [
        "uv" if command[0].endswith("uv") else command[2] for command in commands if "--editable" in command
    ] == tools


@pytest.mark.slow
def test_every_script_finds_the_set_up_without_its_directory_on_the_path(tmp_path):
    (tmp_path / "setup_venv.py").write_text("raise SystemExit(7)")
    for script in shipped("bin/zraft-*", "bin/test", "bin/docs"):
        assert subprocess.run([sys.executable, "-IS", shutil.copy(script, tmp_path)]).returncode == 7, script


def test_the_minimum_protobuf_can_load_the_generated_code():
    """protobuf rejects code that was generated by a newer version."""
    root = SOURCE.parents[1]
    required = re.search(r"^\s+protobuf>=([\d.]+)", (root / "setup.cfg").read_text(), re.MULTILINE)[1]
    generated = re.search(r"Protobuf Python Version: ([\d.]+)", (root / "zraft/etcd/rpc_pb2.py").read_text())[1]
    assert list(map(int, required.split("."))) >= list(map(int, generated.split(".")))


@pytest.mark.parametrize("program", shipped("bin/zraft-*"), ids=lambda path: path.name)
def test_each_wrapper_starts_the_installed_program_with_its_name(program, monkeypatch):
    started = []
    monkeypatch.setitem(sys.modules, "setup_venv", SimpleNamespace(run=started.append))
    runpy.run_path(str(program))
    assert started == [program.name]


@pytest.mark.parametrize(
    ("command", "extra"),
    [
        ("zraft-cluster", "plain"),
        ("zraft-cluster --configs other --etcd", "etcd"),
        ("zraft-cluster --etcd-port=4000", "etcd"),
        ("zraft-etcd", "etcd"),
        ("zraft-web", "web"),
        ("zraft-cluster --web", "web"),
        ("zraft-cluster --web --etcd", "etcd"),
        ("zraft-cli set -- flag --etcd", "plain"),
    ],
)
def test_a_command_installs_only_the_extra_that_it_needs(set_up, command, extra):
    program, *arguments = command.split()
    assert set_up.extra_for(program, arguments) == extra
