"""Which files of `--credentials-dir` are identities, and what a failed reload does."""

import errno
import shutil
from unittest.mock import Mock

import pytest

from zraft.auth import directory
from zraft.etcd.identities import CredentialsDirectory


@pytest.fixture
def identities(tmp_path, monkeypatch):
    monkeypatch.setattr("zraft.etcd.identities.AsyncClient", Mock())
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
    monkeypatch.setattr("zraft.etcd.identities.AsyncClient", Mock(side_effect=[error, Mock()]))
    added = (identities.path / "admin.key").rename(identities.path / "app.key")
    assert identities.reload() == [f"{added}: {error.strerror}"]
    assert identities.reload() == []
    assert identities.clients.keys() == {"app"}
