"""The `auth_dir` and `json_role` settings, and their effect on other settings."""

import pytest
import yaml

from tests.wording import facts, mentions
from zraft.errors import ConfigError
from zraft.node.config import load_config

FAR = "tcp://10.0.0.1"
MEMBERS = {"n1": {"client": f"{FAR}:7101", "peer": f"{FAR}:7201"}}


def load(directory, **settings):
    path = directory / "n1.yaml"
    path.write_text(yaml.safe_dump({"node": "n1", "data_dir": "data", "cluster": MEMBERS, **settings}))
    return load_config(path)


def test_auth_dir_allows_non_loopback_addresses(tmp_path):
    config = load(tmp_path, auth_dir="keys")
    assert config.auth_dir == tmp_path / "keys"
    assert config.warnings == load(tmp_path, auth_dir="keys", insecure="false").warnings == ()


def test_existing_configs_stay_valid(tmp_path):
    """Files that predate authentication have `insecure: true` and a JSON lines port."""
    config = load(tmp_path, auth_dir="keys", insecure=True, json=f"{FAR}:7301")
    assert config.json is None
    insecure, json = config.warnings
    assert mentions(insecure, "`insecure: true` ... no effect")
    assert mentions(json, "JSON ... tcp://10.0.0.1:7301 ... disabled")


@pytest.mark.parametrize(("role", "may_write"), [("read", False), ("write", True)])
def test_json_lines_need_a_role(tmp_path, role, may_write):
    config = load(tmp_path, auth_dir="keys", json="tcp://127.0.0.1:7301", json_role=role)
    assert (config.json, config.json_may_write, config.warnings) == ("tcp://127.0.0.1:7301", may_write, ())


@pytest.mark.parametrize(
    ("settings", "error"),
    [
        ({"auth_dir": "keys", "json": "tcp://127.0.0.1:1", "json_role": "admin"}, "json_role: ... read or write"),
        ({"auth_dir": "keys", "json_role": "read"}, "json_role: ... `auth_dir` ... `json`"),
        ({"insecure": True, "json": "tcp://127.0.0.1:1", "json_role": "read"}, "json_role: ... `auth_dir` ... `json`"),
        (
            {"auth_dir": "keys", "json": f"{FAR}:1", "json_role": "read"},
            "json: tcp://10.0.0.1:1 ... other hosts",
        ),
        ({"keys": 7}, "keys: ... path ... directory"),
        ({"keys": "~nobody-of-this-name/keys"}, "keys: ~nobody-of-this-name/keys: ... no such user"),
    ],
)
def test_invalid_auth_settings_are_rejected(tmp_path, settings, error):
    with pytest.raises(ConfigError) as caught:
        load(tmp_path, **settings)
    assert mentions(str(caught.value), error)


def test_keys_is_a_silent_alias_of_auth_dir(tmp_path):
    config = load(tmp_path, keys="auth")
    assert config == load(tmp_path, auth_dir="auth")
    assert (config.auth_dir, config.warnings) == (tmp_path / "auth", ())
    with pytest.raises(ConfigError, match=facts("keys: ... alias ... `auth_dir`")):
        load(tmp_path, keys="one", auth_dir="other")
