"""The owner and permissions of the files that zraft creates and replaces."""

import os
import stat
import struct
from unittest.mock import Mock

import pytest

from tests.unit.cli.programs import run_cli
from tests.unit.node.offline.old_cluster import NOBODY, force, make_node
from zraft.auth import directory
from zraft.auth.files import write_file
from zraft.protocol.kinds import Role
from zraft.storage.disk import RealDisk
from zraft.storage.documents import load_document, save_document
from zraft.system.ownership import create_directory, create_file

ACL = "system.posix_acl_access"


@pytest.fixture
def give_away(tmp_path):
    """Return a function that gives files to another user. Only root with its capabilities can do that."""

    def give_away(*paths):
        for path in paths:
            os.chown(path, NOBODY, NOBODY)

    (probe := tmp_path / "probe").touch()
    if os.geteuid() != 0:
        pytest.skip("needs root")
    try:
        give_away(probe)
    except OSError:
        pytest.skip("needs the capability to change owners")
    yield give_away
    # A later run of pytest removes these files, and may lack the capabilities to remove another user's.
    for path in (tmp_path, *tmp_path.rglob("*")):
        os.chown(path, os.geteuid(), os.getegid(), follow_symlinks=False)


@pytest.fixture
def auth(tmp_path, monkeypatch):
    monkeypatch.setattr("zraft.auth.passwords.COST", {"n": 2, "r": 1, "p": 1})
    directory.create(folder := tmp_path / "auth")
    directory.add(folder, "web", Role.WRITE)
    directory.rotate(folder, "web")
    directory.set_password(folder, "web", "a password")
    return folder


@pytest.fixture(params=[0o077, 0o000])
def umask(request):
    before = os.umask(request.param)
    yield
    os.umask(before)


def access(path):
    status = path.lstat()
    return status.st_uid, status.st_gid, stat.S_IMODE(status.st_mode)


def owners(folder):
    return {access(path)[:2] for path in folder.rglob("*")}


@pytest.mark.parametrize("has_other_owner", [False, True])
@pytest.mark.parametrize(
    "command", ["add new --role=read", "remove admin", "rotate web", "retire web", "rotate", "set-password web"]
)
def test_every_command_keeps_the_owner_and_mode(auth, umask, command, has_other_owner, request, caplog):
    for path, mode in zip(sorted(auth.iterdir()), (0o400, 0o664, 0o440, 0o640, 0o660), strict=True):
        path.chmod(mode)
    if has_other_owner:
        request.getfixturevalue("give_away")(*auth.iterdir())
    before = {path: (access(path), path.read_text()) for path in auth.iterdir()}
    verb, *arguments = command.split()
    assert run_cli("auth", verb, auth, *arguments, stdin="another password").exit_code == 0
    replaced = [path for path, (_, text) in before.items() if path.exists() and path.read_text() != text]
    assert replaced and [access(path) for path in replaced] == [before[path][0] for path in replaced]
    assert not caplog.records


def test_a_secret_is_private_until_it_has_its_group(auth, umask, monkeypatch):
    modes = []
    monkeypatch.setattr(os, "fchown", lambda handle, *_: modes.append(stat.S_IMODE(os.fstat(handle).st_mode)))
    (auth / "clients").chmod(0o640)
    write_file(auth / "clients", "text", is_secret=False)
    assert modes == [0o600, 0o640]


def test_a_new_password_is_readable_by_the_owner_and_group_of_its_key(auth):
    (auth / "admin.key").chmod(0o644)
    assert access(directory.set_password(auth, "admin", "a password")) == (*access(auth / "admin.key")[:2], 0o640)


@pytest.mark.parametrize(("before", "after", "warns"), [(0o640, 0o600, 1), (0o600, 0o600, 1), (0o664, 0o644, 0)])
def test_a_user_who_cannot_keep_the_owner_adds_no_reader(auth, monkeypatch, caplog, before, after, warns):
    (path := auth / "web.key").chmod(before)
    old, real = path.read_text(), os.fstat

    def as_another_user(handle):
        status = real(handle)
        return os.stat_result((*status[:4], status.st_uid + 1, status.st_gid + 1, *status[6:]))

    with monkeypatch.context() as patch:
        patch.setattr(os, "fchown", Mock(side_effect=PermissionError))
        patch.setattr(os, "fstat", as_another_user)
        directory.rotate(auth, "web")
    user, group, mode = access(path)
    assert mode == after and path.read_text() != old
    assert caplog.text.count(f"chown {user}:{group} ") == caplog.text.count(f"chmod {before:o} ") == warns


def set_acl(path, attribute, other=0):
    """Let the owner write, and one named user read, but not the group."""
    unnamed = 0xFFFFFFFF
    entries = (1, 6, unnamed), (2, 4, os.geteuid()), (4, 0, unnamed), (16, 4, unnamed), (32, other, unnamed)
    try:
        os.setxattr(path, attribute, struct.pack("<I", 2) + b"".join(struct.pack("<HHI", *each) for each in entries))
    except OSError, AttributeError:
        pytest.skip("this file system has no POSIX ACLs")


def test_an_acl_is_kept_and_none_is_inherited(auth):
    set_acl(auth / "web.key", ACL)
    set_acl(auth, "system.posix_acl_default")
    before = os.getxattr(auth / "web.key", ACL)
    (auth / "cluster.key").chmod(0o640)
    directory.renew(auth)
    assert os.getxattr(auth / "web.key", ACL) == before
    assert ACL not in os.listxattr(auth / "cluster.key")


def test_a_new_password_does_not_get_an_acl_that_lets_everyone_read(auth):
    set_acl(auth / "admin.key", ACL, other=4)
    path = directory.set_password(auth, "admin", "a password")
    assert ACL not in os.listxattr(path) and access(path)[2] == 0o600


def test_a_link_is_replaced_with_a_warning(auth, tmp_path, caplog):
    target = (auth / "web.key").rename(tmp_path / "elsewhere")
    target.chmod(0o640)
    (auth / "web.key").symlink_to(target)
    before = target.read_text()
    directory.rotate(auth, "web")
    assert target.read_text() == before and access(auth / "web.key") == access(target)
    assert f"{target}, which is unchanged" in caplog.text


def test_new_credentials_belong_to_the_owner_of_the_directory(auth, give_away):
    give_away(auth)
    assert access(directory.add(auth, "new", Role.READ)) == (NOBODY, NOBODY, 0o600)


@pytest.mark.slow
def test_a_recovery_by_root_leaves_files_that_the_node_can_open(tmp_path, give_away):
    data_dir = make_node(tmp_path / "n1")
    give_away(data_dir, *data_dir.iterdir())
    (data_dir / "lock").unlink()
    _, old_data = force(data_dir)
    assert list(old_data.iterdir()) and owners(data_dir) == {(NOBODY, NOBODY)}


@pytest.mark.parametrize("has_other_owner", [False, True])
def test_a_replaced_data_file_keeps_its_owner_and_mode(tmp_path, umask, has_other_owner, request):
    disk, path = RealDisk(), tmp_path / "meta"
    save_document(disk, str(path), {"term": 1})
    assert access(path)[2] == 0o600
    path.chmod(0o660)
    if has_other_owner:
        request.getfixturevalue("give_away")(path)
    (secret := tmp_path / "secret").write_text("secret")
    (tmp_path / "meta.unfinished").symlink_to(secret)
    before = access(path), access(secret)
    save_document(disk, str(path), {"term": 2})
    assert (access(path), access(secret)) == before
    assert load_document(disk, str(path)) == {"term": 2} and secret.read_text() == "secret"


def test_root_gives_away_nothing_that_exists(tmp_path, give_away):
    (folder := tmp_path / "service").mkdir()
    (secret := tmp_path / "secret").touch()
    give_away(folder)
    (folder / "symbolic").symlink_to(secret)
    os.link(secret, folder / "hard")
    for name in ("symbolic", "hard"):
        os.close(create_file(folder / name, os.O_RDWR))
    assert access(secret)[0] == 0


def test_root_keeps_its_files_in_a_directory_that_everyone_shares(tmp_path, give_away):
    (folder := tmp_path / "shared").mkdir()
    folder.chmod(0o1777)
    give_away(folder)
    os.close(create_file(folder / "file", os.O_RDWR))
    create_directory(folder / "directory")
    assert {user for user, _ in owners(folder)} == {0}
