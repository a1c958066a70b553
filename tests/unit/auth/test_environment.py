"""Secrets in environment variables, in the forms in which containers supply them."""

import base64
import json
import pickle
import traceback

import pytest

from tests.wording import facts
from zraft import AsyncClient, Client, ConfigError
from zraft.auth import directory
from zraft.auth.files import read_credentials
from zraft.auth.node import NodeAuth
from zraft.cli.shared.session import use_credentials
from zraft.client.credentials import find_credentials

CLIENT, NODE = "ZRAFT_CREDENTIALS_DATA", "ZRAFT_CLUSTER_KEY_DATA"
FORMS = {
    "unchanged": str,
    "windows": lambda text: "\ufeff" + text.replace("\n", "\r\n"),
    "folded": lambda text: text.replace("\n", " "),
    "joined": lambda text: text.replace("\n", ""),
    "quoted": lambda text: f"'{text.strip()}'",
    "json": lambda text: json.dumps(text.replace("\n", "\r\n")),
    "json twice": lambda text: json.dumps(json.dumps(text.strip())),
    "base64": lambda text: base64.b64encode(text.encode()).decode(),
    "wrapped base64": lambda text: json.dumps(base64.encodebytes(text.encode()).decode()),
}


@pytest.fixture
def path(tmp_path, monkeypatch):
    directory.create(tmp_path)
    monkeypatch.delenv("ZRAFT_CREDENTIALS", raising=False)
    monkeypatch.setenv(CLIENT, (tmp_path / "admin.key").read_text())
    return tmp_path / "admin.key"


@pytest.mark.parametrize("form", FORMS)
def test_clients_and_nodes_accept_each_form(path, monkeypatch, form):
    cluster_key = path.with_name("cluster.key")
    expected = NodeAuth(path.parent).for_sockets()
    monkeypatch.setenv(CLIENT, FORMS[form](path.read_text()))
    monkeypatch.setenv(NODE, FORMS[form](cluster_key.read_text()))
    cluster_key.unlink()
    assert find_credentials(None).security == read_credentials(path)
    assert NodeAuth(path.parent).for_sockets() == expected


def test_damaged_content_is_rejected_and_never_printed(path, monkeypatch):
    text, secret = path.read_text(), read_credentials(path).pair.secret
    altered = [text.replace(secret, key) for key in (secret[:-3], secret + "$", secret[:-1] + "é")]
    for value in (*altered, text[:-5], text * 2, secret, str(path), path.with_name("cluster.key").read_text()):
        monkeypatch.setenv(CLIENT, value)
        with pytest.raises(ConfigError, match=f"^{CLIENT}: ") as caught:
            Client()
        assert secret[10:22] not in "".join(traceback.format_exception(caught.value))
        assert caught.value.__context__ is None


def test_a_node_prefers_its_file_and_rejects_client_credentials(path, monkeypatch):
    monkeypatch.setenv(NODE, path.read_text())
    assert NodeAuth(path.parent).last_error == ""
    path.with_name("cluster.key").unlink()
    with pytest.raises(ConfigError, match=f"^{NODE}: expected"):
        NodeAuth(path.parent)


def test_paths_take_precedence_and_credentials_can_be_disabled(path, monkeypatch):
    assert find_credentials("") is None
    monkeypatch.setenv("ZRAFT_CREDENTIALS", str(path))
    assert find_credentials(None).path == str(path)
    use_credentials("")
    assert find_credentials(None) is None


def test_a_file_with_the_name_of_a_reference_does_not_replace_the_variable(path, monkeypatch, tmp_path):
    monkeypatch.chdir(tmp_path)
    monkeypatch.setenv("MY_SECRET", path.read_text())
    (tmp_path / "env:MY_SECRET").touch()
    assert find_credentials("env:MY_SECRET").security == read_credentials(path)


@pytest.mark.parametrize("kind", [Client, AsyncClient])
def test_a_pickled_client_carries_the_variable_name_but_not_the_secret(path, monkeypatch, kind):
    monkeypatch.setenv("MY_SECRET", path.read_text())
    pickled = pickle.dumps(kind(credentials="env:MY_SECRET"))
    assert read_credentials(path).pair.secret.encode() not in pickled
    assert pickle.loads(pickled)._credentials.security == read_credentials(path)
    monkeypatch.delenv("MY_SECRET")
    with pytest.raises(ConfigError, match=facts("MY_SECRET: ... not set")):
        pickle.loads(pickled)
