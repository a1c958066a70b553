"""Auth files after an editor or a shell has saved them."""

import base64
import textwrap

import pytest

from zraft.auth import directory
from zraft.auth.environment import credentials_from_variable
from zraft.auth.files import read_credentials
from zraft.errors import ConfigError
from zraft.protocol.kinds import Role

SAVED = {
    "UTF-16": lambda text: text.replace("\n", "\r\n").encode("utf-16"),
    "UTF-16-LE": lambda text: text.encode("utf-16-le"),
    "UTF-16-BE": lambda text: text.encode("utf-16-be"),
    "indentation": lambda text: textwrap.indent(text, "  ").encode(),
}


@pytest.fixture
def clients(tmp_path):
    directory.create(tmp_path)
    directory.add(tmp_path, "web", Role.WRITE)
    directory.add(tmp_path, "app", Role.WRITE, [b"app/"])
    return tmp_path / "clients"


@pytest.mark.parametrize("form", SAVED)
def test_credentials_are_read(clients, monkeypatch, form):
    path = clients.with_name("app.key")
    expected = read_credentials(path)
    path.write_bytes(SAVED[form](path.read_text()))
    monkeypatch.setenv("SAVED", base64.b64encode(path.read_bytes()).decode())
    assert read_credentials(path) == credentials_from_variable("SAVED") == expected


@pytest.mark.parametrize("form", SAVED)
def test_a_list_that_released_nodes_reject_is_rejected_with_the_cause(clients, form):
    clients.write_bytes(SAVED[form](clients.read_text()))
    with pytest.raises(ConfigError, match=f"clients:.*{form.removesuffix('-LE').removesuffix('-BE')}"):
        directory.read_clients(clients.parent)


def test_a_list_in_utf_16_is_not_edited(clients):
    clients.write_bytes(saved := SAVED["UTF-16"](clients.read_text()))
    with pytest.raises(ConfigError, match="UTF-16"):
        directory.remove(clients.parent, "web")
    assert clients.read_bytes() == saved


def test_a_mistake_in_one_line_does_not_block_revocation(clients):
    clients.write_text(clients.read_text().replace("prefix=app/", "prefix=app/*"))
    directory.remove(clients.parent, "web")
    assert "prefix=app/*" in clients.read_text()
    directory.remove(clients.parent, "app")
    assert [client.name for client in directory.read_clients(clients.parent).by_key.values()] == ["admin"]


def test_revocation_does_not_leave_the_key_valid_under_another_name(clients):
    text = clients.read_text()
    clients.write_text(f"{text}copy write {text.split()[-1]}\n")
    with pytest.raises(ConfigError, match="listed twice"):
        directory.remove(clients.parent, "app")


@pytest.mark.parametrize(
    ("save", "cause"),
    [
        (lambda text: textwrap.indent(text, "\x1b[37m").encode(), "color codes"),
        (lambda text: text.replace("cluster ", "\x1b[31mcluster\x1b[m ").encode(), "color codes"),
    ],
)
def test_invisible_damage_is_named(clients, save, cause):
    for path in (clients, clients.with_name("app.key")):
        path.write_bytes(save(path.read_text()))
    with pytest.raises(ConfigError, match=rf"app.key:\d: .*{cause}"):
        read_credentials(path)
    with pytest.raises(ConfigError, match=rf"clients:\d: .*{cause}"):
        directory.read_clients(clients.parent)


def test_color_codes_in_the_name_and_in_comments_are_harmless(clients):
    path = clients.with_name("app.key")
    expected = read_credentials(path)
    path.write_text(path.read_text().replace("name app", "name \x1b[31mapp").replace("of app", "of \x1b[31mapp"))
    assert read_credentials(path) == expected
