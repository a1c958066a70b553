"""A check or a reload never reports plain success for a configuration that has warnings."""

import pytest

from zraft.auth import directory
from zraft.node import process, reload
from zraft.node.config import parse_config


@pytest.fixture
def settings(tmp_path, monkeypatch):
    for module in (process, reload):
        monkeypatch.setattr(module, "configure_logging", lambda *_, **__: None)
        monkeypatch.setattr(module, "memory_warning", lambda *_: "")
    monkeypatch.setattr(process, "check_ports", lambda _: "")
    directory.create(tmp_path / "auth")
    cluster = {"n1": {"client": "127.0.0.1:7101", "peer": "127.0.0.1:7201"}}
    return {"node": "n1", "data_dir": str(tmp_path / "n1"), "cluster": cluster, "auth_dir": str(tmp_path / "auth")}


def test_a_check_counts_client_credentials_on_a_reachable_node_as_a_warning(settings, caplog):
    assert process.check_config(parse_config(settings))
    assert not process.check_config(parse_config({**settings, "bind": {"peer": "*:7201"}}))
    assert "admin.key" in caplog.text


def test_a_reload_reports_a_new_setting_without_effect(settings, caplog):
    reload.Reloader(parse_config(settings), lambda: parse_config({**settings, "json": "127.0.0.1:7301"}), None)()
    assert "json_role" in caplog.text
