"""Rotating one client: its old keys in the access list, and what a node reports about them."""

import logging

import pytest

from zraft.auth import directory
from zraft.auth.access import Access
from zraft.auth.connection import CLIENTS_DOMAIN, PEERS_DOMAIN, connection_of, user_id
from zraft.auth.files import read_credentials
from zraft.auth.node import NodeAuth
from zraft.errors import ConfigError
from zraft.messages import ClientRights
from zraft.protocol.kinds import RequestKind, Role


@pytest.fixture(params=[(), (b"my app/",)], ids=["unrestricted", "restricted"])
def folder(tmp_path, request):
    directory.create(tmp_path)
    directory.add(tmp_path, "app", Role.WRITE, request.param)
    directory.add(tmp_path, "other", Role.READ, [b"other/"])
    return tmp_path


def key_in(folder, name="app"):
    return read_credentials(folder / f"{name}.key").pair.public


def rotate(folder):
    """Rotate `app`, and return its old key."""
    old = key_in(folder)
    directory.rotate(folder, "app")
    return old


def edit(folder, old, new):
    path = folder / "clients"
    assert old in path.read_text()
    path.write_text(path.read_text().replace(old, new))


def keys_of_app(folder):
    return {key for key, client in NodeAuth(folder).known().items() if client.name == "app"}


def test_all_keys_have_the_same_permissions_until_the_old_ones_are_retired(folder):
    before = NodeAuth(folder).known()
    old = [rotate(folder), rotate(folder)]
    node = NodeAuth(folder)
    assert node.known() == before | dict.fromkeys([*old, key_in(folder)], before[old[0]])
    assert node.may_connect(old[0], CLIENTS_DOMAIN) and not node.may_connect(old[0], PEERS_DOMAIN)
    assert directory.retire(folder, "app") == old
    assert keys_of_app(folder) == {key_in(folder)}
    assert NodeAuth(folder).clients.fingerprint() != node.clients.fingerprint()
    assert directory.retire(folder, "app") == []
    assert {rotate(folder), key_in(folder)} == keys_of_app(folder)


def test_a_list_with_crlf_and_comments_keeps_its_comments(folder):
    old, path = rotate(folder), folder / "clients"
    path.write_bytes(b"\xef\xbb\xbf" + (path.read_bytes() + b"# app is in Berlin").replace(b"\n", b" \r\n"))
    assert keys_of_app(folder) == {old, key_in(folder)}
    assert {old, rotate(folder), key_in(folder)} == keys_of_app(folder)
    assert path.read_text().endswith("# app is in Berlin")


@pytest.mark.parametrize("revoke", [lambda folder: directory.remove(folder, "app"), directory.renew])
def test_removing_the_client_or_rotating_the_cluster_revokes_old_keys(folder, revoke):
    old = rotate(folder)
    revoke(folder)
    assert old not in (folder / "clients").read_text()


def test_an_old_key_ends_with_its_clients_line_and_does_not_return_with_the_name(folder):
    rotate(folder)
    lines = (folder / "clients").read_text().splitlines(keepends=True)
    edit(folder, next(line for line in lines if key_in(folder) in line), "")
    assert keys_of_app(folder) == set()
    (folder / "app.key").unlink()
    directory.add(folder, "app", Role.ADMIN)
    assert keys_of_app(folder) == {key_in(folder)}


def test_a_truncated_list_grants_nothing_new(folder):
    rotate(folder)
    whole, text = NodeAuth(folder).known(), (folder / "clients").read_text()
    start = text.index("#!old")
    for end in range(start, text.index("\n", start), 7):
        (folder / "clients").write_text(text[:end])
        assert NodeAuth(folder).known().items() < whole.items()


@pytest.mark.parametrize("is_denied", [False, True])
def test_another_clients_key_cannot_be_an_old_key(folder, is_denied):
    edit(folder, rotate(folder), key_in(folder, "other"))
    if is_denied:
        edit(folder, "other read", "other reed")
    assert keys_of_app(folder) == {key_in(folder)}
    assert "old public key of app" in NodeAuth(folder).clients.errors[-1]


def test_an_interrupted_rotation_cannot_be_retired_but_can_be_repeated(folder):
    saved = (folder / "app.key").read_text()
    old = rotate(folder)
    (folder / "app.key").write_text(saved)
    with pytest.raises(ConfigError, match="holds an old key"):
        directory.retire(folder, "app")
    directory.rotate(folder, "app")
    assert old in directory.retire(folder, "app")


def test_a_node_reports_the_latest_use_of_each_old_key():
    access, old, new = Access(logging.getLogger(__name__)), "o" * 40, "n" * 40
    clients = {old: ClientRights("app", Role.WRITE, is_old=True), new: ClientRights("app", Role.WRITE)}

    def use(key, now_ms):
        connection = connection_of(bytes(5), user_id(key, "10.0.0.9").decode())
        assert access.authorize(connection, [(1, RequestKind.PING, b"")], now_ms)[1] == []

    access.set_clients(clients, 1_000)
    use(new, 2_000)
    assert access.report_old_keys(4_000) == [{"name": "app", "key": old, "idle_seconds": 3, "address": None}]
    use(old, 5_000)
    access.set_clients(clients, 6_000)
    assert access.report_old_keys(7_000) == [{"name": "app", "key": old, "idle_seconds": 2, "address": "10.0.0.9"}]
    access.set_clients({new: clients[new]}, 8_000)
    assert access.report_old_keys(9_000) == []
