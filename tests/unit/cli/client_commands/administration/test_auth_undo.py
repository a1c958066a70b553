"""`auth rotate DIR` keeps the files that it replaces, and prints the command that puts them back."""

import errno
import os
import re
import stat
import subprocess
import sys
from itertools import count
from pathlib import Path
from unittest.mock import Mock

import pytest

from tests.unit.cli.programs import assert_error
from tests.unit.cli.programs import run_cli as run
from zraft.auth import files


@pytest.fixture
def auth(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    run("auth", "init", directory := Path("my keys"))
    run("auth", "add", directory, "web", "--role", "read")
    return directory


def contents(directory):
    return {path.name: path.read_bytes() for path in directory.glob("[!.]*")}


def rotate(directory):
    """Return the command that goes back."""
    result = run("auth", "rotate", directory)
    assert result.exit_code == 0, result.output
    return re.search(r"to go back, run `(.*)`", result.stderr)[1]


def shell(command):
    subprocess.run(command, shell=True, check=True)


def test_each_of_several_rotations_can_be_undone(auth):
    versions = [(contents(auth), rotate(auth)) for _ in range(3)]
    for before, undo in versions:
        assert contents(auth) != before
        shell(undo)
        assert contents(auth) == before


def test_the_copies_are_private_and_a_wildcard_skips_them(auth):
    auth.chmod(0o755)
    rotate(auth)
    modes = [stat.S_IMODE((auth / path).stat().st_mode) for path in (".replaced-1", ".replaced-1/web.key")]
    assert modes == [0o700, 0o600]
    shell("mkdir copy && cp 'my keys'/* copy")
    assert sorted(path.name for path in Path("copy").iterdir()) == ["admin.key", "clients", "cluster.key", "web.key"]


@pytest.mark.parametrize("written", range(8))  # four copies, and then four replacements
def test_an_interrupted_rotation_can_be_repeated_and_then_undone(auth, monkeypatch, written):
    before, replace, calls = contents(auth), files.os.replace, count()

    def interrupted(*paths):
        if next(calls) == written:
            raise KeyboardInterrupt
        replace(*paths)

    monkeypatch.setattr(files.os, "replace", interrupted)
    assert run("auth", "rotate", auth).exit_code != 0
    shell(rotate(auth))
    assert contents(auth) == before


def test_credentials_that_were_moved_to_their_application_need_no_copy(auth):
    (auth / "web.key").unlink()
    before = contents(auth)
    rotate(auth)
    assert contents(auth / ".replaced-1") == before


def test_no_key_is_replaced_without_a_copy(auth, monkeypatch):
    before = contents(auth)
    monkeypatch.setattr(os, "mkdir", Mock(side_effect=OSError(errno.ENOSPC, "No space left on device")))
    assert_error(run("auth", "rotate", auth), 2, "zraft-cli: my keys: cannot copy ... No space ... none was replaced")
    assert contents(auth) == before


@pytest.mark.parametrize("make", [Path.touch, lambda path: path.symlink_to("..")], ids=["file", "link"])
def test_only_a_real_directory_receives_the_copies(auth, make):
    make(auth / ".replaced-1")
    before = contents(auth)
    rotate(auth)
    assert contents(auth / ".replaced-2") == before and not Path("clients").exists()


@pytest.mark.slow
@pytest.mark.parametrize("foreign", [".replaced-1", ".replaced-1/clients"])
def test_the_copies_of_a_former_owner_do_not_prevent_a_rotation(auth, unprivileged, foreign):
    rotate(auth)
    before = contents(auth)
    (auth / foreign).chmod(0)
    try:
        subprocess.run([*unprivileged, sys.executable, "-m", "zraft.cli.main", "auth", "rotate", auth], check=True)
    finally:
        (auth / foreign).chmod(0o700)
    assert contents(auth / ".replaced-2") == before != contents(auth)


def test_an_unreadable_key_is_replaced_without_a_copy(auth, caplog):
    """Its application may own it, or it is a link into that application's directory."""
    (auth / "web.key").unlink()
    (auth / "web.key").symlink_to("/nonexistent/web.key")
    rotate(auth)
    assert sorted(contents(auth / ".replaced-1")) == ["admin.key", "clients", "cluster.key"]
    assert "web.key cannot be read, so no copy" in caplog.text and not (auth / "web.key").is_symlink()


@pytest.mark.parametrize("number", [errno.EPERM, errno.EOPNOTSUPP, errno.ENOSYS])
def test_keys_are_rotated_on_a_file_system_without_modes(auth, monkeypatch, number):
    auth.chmod(0o770)
    (auth / "clients").chmod(0o600)  # there, all files have the same mode
    before = contents(auth)
    for name in ("fchmod", "fchown"):
        monkeypatch.setattr(os, name, Mock(side_effect=OSError(number, os.strerror(number))))
    rotate(auth)
    assert contents(auth / ".replaced-1") == before != contents(auth)


@pytest.mark.parametrize("command", ["remove web", "add new --role read", "rotate web", "rotate"])
@pytest.mark.parametrize("cause", ["link", "owner"])
def test_nothing_changes_if_nodes_could_keep_the_old_list(auth, tmp_path_factory, monkeypatch, command, cause):
    if cause == "link":
        (auth / "clients").symlink_to((auth / "clients").rename(tmp_path_factory.mktemp("node") / "clients"))
    else:
        monkeypatch.setattr("zraft.auth.directory.copy_access", lambda *_: False)
    before, (name, *arguments) = contents(auth), command.split()
    result = run("auth", name, auth, *arguments)
    assert (result.exit_code, contents(auth)) == (2, before) and f" {cause} " in result.stderr


def test_a_group_that_may_replace_the_keys_may_keep_copies_too(auth):
    auth.chmod(0o770)
    rotate(auth)
    assert stat.S_IMODE((auth / ".replaced-1").stat().st_mode) == 0o770
