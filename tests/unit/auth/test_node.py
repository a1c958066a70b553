"""A node reloads its access list, and keeps the last valid one."""

import pytest

from tests.wording import facts, mentions
from zraft.auth import directory
from zraft.auth.files import read_credentials
from zraft.auth.node import NodeAuth
from zraft.errors import ConfigError
from zraft.protocol.kinds import Role


@pytest.fixture
def auth_dir(tmp_path):
    directory.create(tmp_path)
    return tmp_path


def public(auth_dir, name):
    return read_credentials(auth_dir / f"{name}.key").pair.public


def test_clients_cannot_connect_to_the_peer_port(auth_dir):
    node = NodeAuth(auth_dir)
    admin, cluster = public(auth_dir, "admin"), node.for_sockets().connecting.cluster
    assert node.may_connect(admin, "clients")
    assert node.may_connect(cluster, "clients")
    assert node.may_connect(cluster, "peers")
    assert not node.may_connect(admin, "peers")
    assert not node.may_connect(admin, "")
    assert not node.may_connect("", "clients")


def test_a_changed_access_list_is_reloaded(auth_dir):
    node = NodeAuth(auth_dir)
    assert not node.refresh()
    directory.add(auth_dir, "web", Role.READ)
    assert [node.refresh(), node.refresh(), node.refresh()] == [False, True, False]
    assert node.known()[public(auth_dir, "web")] == ("web", Role.READ, (), ())


def test_a_partly_written_access_list_is_ignored(auth_dir):
    directory.add(auth_dir, "web", Role.READ)
    node = NodeAuth(auth_dir)
    path = auth_dir / "clients"
    whole = path.read_text()
    path.write_text(whole[: whole.index("web")])
    assert not node.refresh()
    path.write_text(whole)
    assert [node.refresh(), node.refresh()] == [False, False]
    assert (len(node.clients.by_key), node.last_error) == (2, "")


@pytest.mark.parametrize("contents", ["", "cluster nonsense\n", None])
def test_the_last_valid_access_list_stays_active(auth_dir, contents):
    node = NodeAuth(auth_dir)
    before, path = node.clients, auth_dir / "clients"
    good = path.read_text()
    path.unlink() if contents is None else path.write_text(contents)
    assert [node.refresh(), node.refresh()] == [False, False]
    assert node.clients == before
    assert str(path) in node.last_error
    path.write_text(good)
    node.refresh()
    assert not node.refresh()
    assert node.last_error == ""


def test_rotated_credentials_take_effect_after_a_restart(auth_dir):
    node = NodeAuth(auth_dir)
    before = node.clients
    directory.renew(auth_dir)
    assert [node.refresh(), node.refresh()] == [False, False]
    assert node.clients == before
    assert mentions(node.last_error, "not match ... cluster.key")
    assert NodeAuth(auth_dir).clients != before


def test_a_node_does_not_start_with_mismatched_files(auth_dir, tmp_path):
    other = tmp_path / "other"
    directory.create(other)
    (auth_dir / "clients").write_text((other / "clients").read_text())
    with pytest.raises(ConfigError, match=facts("not match ... cluster.key")):
        NodeAuth(auth_dir)
    (auth_dir / "clients").unlink()
    with pytest.raises(ConfigError, match="clients: cannot read"):
        NodeAuth(auth_dir)


def test_client_credentials_in_the_auth_dir_log_a_warning(auth_dir, caplog):
    NodeAuth(auth_dir).warn_of_client_credentials()
    assert mentions(caplog.text, "admin.key ... client credentials")
    (auth_dir / "admin.key").unlink()
    caplog.clear()
    NodeAuth(auth_dir).warn_of_client_credentials()
    assert not caplog.records


@pytest.mark.parametrize(
    ("name", "mode", "warnings"), [("clients", 0o664, 0), ("clients", 0o666, 1), (".", 0o777, 1), (".", 0o1777, 0)]
)
def test_an_access_list_that_everyone_can_change_causes_one_warning(auth_dir, caplog, name, mode, warnings):
    (auth_dir / name).chmod(mode)
    assert not NodeAuth(auth_dir).refresh()
    assert caplog.text.count("clients can be changed by every user") == warnings
