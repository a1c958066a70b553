"""Suggested commands run in the shell of the user who reads them."""

import sys

import pytest

from zraft.system import commands
from zraft.system.commands import how_to_run


def install(directory):
    directory.mkdir(parents=True)
    (directory / "zraft-cli").touch(0o755)
    return directory / "zraft-cli"


@pytest.fixture(autouse=True)
def home(tmp_path, monkeypatch):
    """The working directory. zraft may be in `checkout` or in `env`, and only `local` is on the PATH."""
    monkeypatch.setattr(commands, "CHECKOUT", tmp_path / "checkout")
    monkeypatch.setattr(sys, "executable", str(tmp_path / "env/bin/python"))
    monkeypatch.setattr(sys, "argv", ["-c"])
    monkeypatch.setenv("PATH", str(tmp_path / "local"))
    monkeypatch.delenv("UV", raising=False)
    monkeypatch.chdir(tmp_path)
    return tmp_path


def test_a_checkout_uses_its_scripts(home, monkeypatch):
    script = install(home / "checkout/bin")
    install(home / "env/bin")
    for directory, word in (("checkout", "bin/zraft-cli"), ("checkout/bin", "./zraft-cli"), ("/", str(script))):
        monkeypatch.chdir(home / directory)
        assert how_to_run("zraft-cli") == word


def test_a_working_directory_that_the_user_cannot_enter(home, monkeypatch):
    """`runuser` stays in root's home, where a relative path fails with "Permission denied"."""
    (home / "root").mkdir()
    monkeypatch.chdir(home / "root")
    assert commands.shell_path(home / "etc/node.yaml") == "../etc/node.yaml"
    monkeypatch.setattr(commands.os, "access", lambda *_: False)  # root, who may run the tests, can enter any directory
    assert commands.shell_path(home / "etc/node.yaml") == str(home / "etc/node.yaml")


def test_a_deleted_working_directory(home, monkeypatch):
    script = install(home / "checkout/bin")
    (home / "gone").mkdir()
    monkeypatch.chdir(home / "gone")
    (home / "gone").rmdir()
    assert how_to_run("zraft-cli") == str(script)


def test_a_virtualenv_needs_its_path_unless_it_is_activated(home, monkeypatch):
    install(home / "env/bin")
    install(home / "local")  # another installation
    assert how_to_run("zraft-cli") == "env/bin/zraft-cli"
    monkeypatch.setenv("PATH", str(home / "env/bin"))
    assert how_to_run("zraft-cli") == "zraft-cli"
    monkeypatch.setenv("UV", "/usr/bin/uv")
    assert how_to_run("zraft-cli") == "env/bin/zraft-cli", "the PATH of `uv run` is not the user's"


def test_the_links_of_uv_tool_and_pipx_are_on_the_path(home):
    (home / "local").mkdir()
    (home / "local/zraft-cli").symlink_to(install(home / "env/bin"))
    assert how_to_run("zraft-cli") == "zraft-cli"


def test_scripts_of_a_user_installation_are_next_to_the_running_one(home, monkeypatch):
    assert how_to_run("zraft-cli") == "zraft-cli"
    monkeypatch.setattr(sys, "argv", [str(install(home / "my programs").with_name("zraft-node"))])
    assert how_to_run("zraft-cli") == "'my programs/zraft-cli'"
