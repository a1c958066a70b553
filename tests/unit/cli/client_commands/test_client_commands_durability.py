"""What a command has done to files survives a power failure, and so does the order of its steps."""

import errno
import os
import stat
from pathlib import Path

import pytest

from tests.unit.cli.programs import assert_error
from tests.unit.cli.programs import run_cli as run
from tests.unit.node.offline.old_cluster import force, make_node
from zraft.auth.directory import add, create, rotate, set_password
from zraft.cli.shared.files import new_file
from zraft.local.configs import write_configs
from zraft.protocol.kinds import Role
from zraft.storage import sync

pytestmark = pytest.mark.slow


def listing(directory):
    with os.scandir(directory) as entries:
        return {entry.name: entry.inode() for entry in entries}


class Syncs:
    """Records the entries of each directory that is synced. Fails instead if `error` is set."""

    def __init__(self):
        self.listings = {}
        self.error = 0

    def __call__(self, handle, ordinary_sync):
        if stat.S_ISDIR((status := os.fstat(handle)).st_mode):
            if self.error:
                raise OSError(self.error, os.strerror(self.error))
            self.listings.setdefault(status.st_ino, []).append(listing(handle))

    def of(self, directory):
        return self.listings.get(os.stat(directory).st_ino, [])

    def is_durable(self, directory):
        return self.of(directory)[-1:] == [listing(directory)]


@pytest.fixture(autouse=True)
def syncs(monkeypatch, tmp_path):
    monkeypatch.chdir(tmp_path)
    monkeypatch.setattr(sync, "_sync", recorder := Syncs())
    return recorder


@pytest.fixture
def auth(syncs):
    create(directory := Path("auth"))
    add(directory, "web", Role.READ)
    rotate(directory, "web")
    (directory / "web.password").touch()
    syncs.listings.clear()
    return directory


@pytest.mark.parametrize(
    ("command", "steps"),
    [
        ("add auth new --role read", "new.key clients"),
        ("remove auth web", "clients web.key web.password"),
        ("rotate auth web", "clients web.key"),
        ("retire auth web", "clients"),
        ("rotate auth", ".replaced-1 cluster.key admin.key web.key clients"),
        ("remove-password auth web", "web.password"),
    ],
)
def test_each_step_of_an_auth_command_is_durable_before_the_next(auth, syncs, command, steps):
    before, changes = listing(auth), []
    assert run("auth", *command.split()).exit_code == 0
    for after in syncs.of(auth):
        changes.append({name for name, _ in before.items() ^ after.items()})
        before = after
    assert list(filter(None, changes)) == [{name} for name in steps.split()]


def test_the_copies_of_replaced_keys_are_durable(auth, syncs):
    assert run("auth", "rotate", "auth").exit_code == 0
    assert syncs.is_durable("auth/.replaced-1")


def test_a_new_password_is_durable(auth, syncs):
    set_password(auth, "web", "a long enough password")
    assert syncs.is_durable(auth)


def test_new_directories_for_credentials_are_durable(syncs):
    assert run("auth", "init", "a/b").exit_code == 0
    assert all(map(syncs.is_durable, [".", "a", "a/b"]))
    write_configs(Path("c/d"), auth=True)
    assert all(map(syncs.is_durable, [".", "c"]))


@pytest.mark.parametrize("code", [errno.EINVAL, errno.ENOTSUP, errno.EBADF, errno.EPERM])
def test_a_file_system_that_cannot_sync_directories_is_usable(syncs, code):
    syncs.error = code
    for command in ("auth init auth", "auth remove auth admin"):
        assert run(*command.split()).exit_code == 0
    with new_file(Path("backup")) as file:
        file.write(b"data")


def test_an_unreadable_parent_is_usable(monkeypatch, tmp_path):
    def deny(path, *arguments, real=os.open, **options):  # a mode would not restrict root
        if Path(path) == tmp_path:
            raise PermissionError(errno.EACCES, "denied")
        return real(path, *arguments, **options)

    with monkeypatch.context() as patch:
        patch.setattr(os, "open", deny)
        assert run("auth", "init", tmp_path / "auth").exit_code == 0


def test_windows_opens_no_directory(monkeypatch, syncs, tmp_path):
    monkeypatch.setattr(sync, "IS_UNIX", False)
    sync.sync_directory(tmp_path)
    assert not syncs.listings


def test_a_failed_sync_fails_a_revocation(auth, syncs):
    syncs.error = errno.EIO
    assert_error(run("auth", "remove", auth, "web"), 2, f"zraft-cli: auth/clients ... {os.strerror(errno.EIO)}")


def test_a_finished_recovery_does_not_look_interrupted(syncs, tmp_path):
    force(data_dir := make_node(tmp_path / "node"))
    assert syncs.is_durable(data_dir)
