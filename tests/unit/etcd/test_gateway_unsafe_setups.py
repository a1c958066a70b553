"""The gateway warns of secrets that every user can read, once, and still uses them."""

import pytest

from tests.pki import Pki
from tests.unit.etcd.password_rig import Rig
from zraft.auth.passwords import write_password
from zraft.etcd.auth.identities import CredentialsDirectory
from zraft.etcd.transport.certificates import Certificates


@pytest.mark.parametrize(("mode", "warnings"), [(0o640, 0), (0o644, 1)])
def test_a_world_readable_private_key(tmp_path, caplog, mode, warnings):
    pki = Pki(tmp_path)
    pki.key.chmod(mode)
    assert Certificates(pki.certificate, pki.key).reload() == []
    assert caplog.text.count(f"{pki.key} can be read by every user") == warnings


def test_a_world_readable_password(tmp_path, monkeypatch, caplog):
    folder = Rig(tmp_path / "identities", monkeypatch).folder
    (folder / "app.password").chmod(0o644)
    credentials = CredentialsDirectory(folder, [])
    assert credentials.reload() == [] and len(credentials.accounts) == 2
    [warning] = caplog.messages
    assert warning.startswith(f"{folder / 'app.password'} can be read by every user")


def test_a_password_that_is_replaced_by_a_world_readable_one(tmp_path, monkeypatch, caplog):
    folder = Rig(tmp_path / "identities", monkeypatch).folder
    credentials = CredentialsDirectory(folder, [])
    write_password(folder / "app.password", "another password")
    (folder / "app.password").chmod(0o644)
    assert credentials.reload() == credentials.reload() == []
    assert caplog.text.count("app.password can be read by every user") == 1
