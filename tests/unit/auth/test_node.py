"""A node follows its file `clients`, and keeps the last good one."""

import pytest

from zraft.auth import directory as keys
from zraft.auth.files import read_client_key
from zraft.auth.node import NodeKeys
from zraft.auth.roles import Role
from zraft.errors import ConfigError


@pytest.fixture
def folder(tmp_path):
    keys.create(tmp_path)
    return tmp_path


def public(folder, name):
    return read_client_key(folder / f"{name}.key").pair.public


def test_each_port_has_its_own_keys(folder):
    node = NodeKeys(folder)
    admin, cluster = public(folder, "admin"), node.for_sockets().connecting.cluster
    assert node.may_connect(admin, "clients")
    assert node.may_connect(cluster, "clients")
    assert node.may_connect(cluster, "peers")
    assert not node.may_connect(admin, "peers")
    assert not node.may_connect(admin, "")
    assert not node.may_connect("", "clients")


def test_a_node_follows_its_file(folder):
    node = NodeKeys(folder)
    assert not node.refresh()
    keys.add(folder, "web", Role.READ)
    assert [node.refresh(), node.refresh(), node.refresh()] == [False, True, False]
    assert node.known()[public(folder, "web")] == ("web", Role.READ)


def test_a_file_that_is_being_written_does_not_count(folder):
    keys.add(folder, "web", Role.READ)
    node = NodeKeys(folder)
    path = folder / "clients"
    whole = path.read_text()
    path.write_text(whole[: whole.index("web")])
    assert not node.refresh()
    path.write_text(whole)
    assert [node.refresh(), node.refresh()] == [False, False]
    assert (len(node.clients.by_key), node.trouble) == (2, "")


@pytest.mark.parametrize("contents", ["", "cluster nonsense\n", None])
def test_the_last_good_file_stays_in_force(folder, contents):
    node = NodeKeys(folder)
    before, path = node.clients, folder / "clients"
    good = path.read_text()
    path.unlink() if contents is None else path.write_text(contents)
    assert [node.refresh(), node.refresh()] == [False, False]
    assert node.clients == before
    assert str(path) in node.trouble
    path.write_text(good)
    node.refresh()
    assert not node.refresh()
    assert node.trouble == ""


def test_renewed_keys_count_from_the_next_start(folder):
    node = NodeKeys(folder)
    before = node.clients
    keys.renew(folder)
    assert [node.refresh(), node.refresh()] == [False, False]
    assert node.clients == before
    assert "belongs to another cluster.key" in node.trouble
    assert NodeKeys(folder).clients != before


def test_a_node_does_not_start_with_files_that_do_not_fit(folder, tmp_path):
    other = tmp_path / "other"
    keys.create(other)
    (folder / "clients").write_text((other / "clients").read_text())
    with pytest.raises(ConfigError, match=r"belongs to another cluster\.key"):
        NodeKeys(folder)
    (folder / "clients").unlink()
    with pytest.raises(ConfigError, match="clients: cannot read"):
        NodeKeys(folder)


def test_other_secrets_in_the_folder_are_told(folder, caplog):
    NodeKeys(folder).warn_of_others()
    assert "also holds admin.key: a node needs no client's key" in caplog.text
    (folder / "admin.key").unlink()
    caplog.clear()
    NodeKeys(folder).warn_of_others()
    assert not caplog.records
