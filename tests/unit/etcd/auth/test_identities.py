"""Which files of `--credentials-dir` are identities, and what a failed reload does."""

import errno
import shutil
from unittest.mock import Mock

import pytest

from zraft.auth import directory
from zraft.errors import ConfigError
from zraft.etcd.auth.identities import CredentialsDirectory
from zraft.protocol.kinds import Role


@pytest.fixture
def identities(tmp_path, monkeypatch):
    monkeypatch.setattr("zraft.etcd.auth.identities.SharedClient", Mock())
    directory.create(tmp_path / "auth")
    return CredentialsDirectory(tmp_path / "auth", [])


def test_common_names_need_not_be_client_names(identities):
    names = {"system:apiserver", "etcd client", "*.example.org", "app@example.org"}
    for name in (*names, "", "._admin"):
        shutil.copy(identities.path / "admin.key", identities.path / f"{name}.key")
    assert identities.reload() == []
    assert identities.clients.keys() == {"admin", *names}


def test_an_emptied_file_is_reported_as_not_revoked(identities):
    (identities.path / "admin.key").write_text("")
    assert "keeps its access" in identities.reload()[0]
    assert "admin" in identities.clients


def test_a_client_that_cannot_be_created_is_retried(identities, monkeypatch):
    error = FileNotFoundError(errno.ENOENT, "No such file")  # removed between two reads
    monkeypatch.setattr("zraft.etcd.auth.identities.SharedClient", Mock(side_effect=[error, Mock()]))
    added = (identities.path / "admin.key").rename(identities.path / "app.key")
    assert identities.reload() == [f"{added}: {error.strerror}"]
    assert identities.reload() == []
    assert identities.clients.keys() == {"app"}


def test_a_file_that_cannot_be_examined_affects_only_its_identity(identities):
    (identities.path / "app.key").symlink_to("x" * 300)  # unlike a forbidden directory, this also stops root
    restarted = CredentialsDirectory(identities.path, [])
    assert restarted.clients.keys() == {"admin"}
    assert ["app.key" in problem for problem in restarted.reload()] == [True]


def test_a_password_without_credentials_is_reported(identities):
    (identities.path / "app.password").touch()
    assert "app.key is missing" in identities.reload()[-1]


def test_a_missing_directory_ends_all_identities_and_prevents_a_start(identities):
    shutil.rmtree(identities.path)
    assert str(identities.path) in identities.reload()[0]
    assert identities.clients == {}
    with pytest.raises(ConfigError, match="--credentials-dir"):
        CredentialsDirectory(identities.path, [])


def test_an_identity_keeps_its_client_after_a_rotation_but_not_under_another_name(identities, monkeypatch):
    monkeypatch.setattr("zraft.etcd.auth.identities.SharedClient", lambda *_, **__: object())
    client = identities.clients["admin"]
    directory.rotate(identities.path, "admin")
    assert identities.reload() == [] and identities.clients["admin"] is client
    directory.add(identities.path, "reader", Role.READ).replace(identities.path / "admin.key")
    assert identities.reload() == [] and identities.clients["admin"] is not client
