"""Errors and their tracebacks never contain a secret key, wherever a user has put it by mistake."""

import traceback
from pathlib import Path
from random import Random

import pytest
import yaml
from zmq.utils import z85

from zraft.auth import directory
from zraft.auth.files import read_cluster_key, read_credentials, write_cluster_key, write_credentials
from zraft.auth.node import NodeAuth
from zraft.auth.redaction import REDACTED, redact
from zraft.errors import ConfigError
from zraft.net.curve import pair_of
from zraft.node.config import load_config
from zraft.protocol.kinds import Role

SECRET = "*kQ7wZp3Lm//Xv$R9t2bN8c!Hy5dF0gJ4s:Ue6aW"  # has characters that YAML, paths and variables treat specially
CONFIG = {"node": "n1", "data_dir": "data", "cluster": {"n1": {"client": "127.0.0.1:1", "peer": "127.0.0.1:2"}}}


@pytest.fixture(params=["client", "cluster", "one line", "key only"])
def contents(request, tmp_path):
    pair = pair_of(SECRET)
    write_cluster_key(tmp_path, pair)
    write_credentials(tmp_path / "web.key", "web", pair, pair.public)
    client, cluster = ((tmp_path / name).read_text() for name in ("web.key", "cluster.key"))
    return {"client": client, "cluster": cluster, "one line": " ".join(client.split()), "key only": SECRET}[
        request.param
    ]


def assert_fails_without_secret(function, *arguments):
    with pytest.raises(ConfigError) as caught:
        function(*arguments)
    printed = "".join(traceback.format_exception(caught.value))
    assert not any(SECRET[start : start + 6] in printed for start in range(35)), printed
    assert "\n" not in str(caught.value)


@pytest.mark.slow
@pytest.mark.parametrize("read", [read_credentials, read_cluster_key, NodeAuth, directory.renew, load_config])
def test_contents_in_place_of_a_path(contents, read):
    assert_fails_without_secret(read, Path(contents))
    assert_fails_without_secret(read, Path(contents).absolute())


def test_contents_in_place_of_a_client_name(contents, tmp_path):
    directory.create(tmp_path / "auth")
    assert_fails_without_secret(directory.add, tmp_path / "auth", contents, Role.READ)
    assert_fails_without_secret(directory.remove, tmp_path / "auth", contents)


@pytest.mark.parametrize("prefix", ["", "auth_dir: "])
def test_credentials_in_place_of_a_configuration(contents, tmp_path, prefix):
    (tmp_path / "n1.yaml").write_text(prefix + contents)
    assert_fails_without_secret(load_config, tmp_path / "n1.yaml")


@pytest.mark.slow
@pytest.mark.parametrize("setting", ["auth_dir", "node", "cluster", "json", "json_role", "join"])
def test_contents_as_the_value_of_a_setting(contents, tmp_path, setting):
    (tmp_path / "n1.yaml").write_text(yaml.safe_dump({**CONFIG, setting: contents}))
    assert_fails_without_secret(load_config, tmp_path / "n1.yaml")


def test_random_keys_are_redacted():
    random = Random(1)
    assert {redact(z85.encode(random.randbytes(32)).decode()) for _ in range(200)} == {REDACTED}


@pytest.mark.parametrize(
    "text",
    [
        "/Users/Me/Library/Projects/Shop/secret/web.key",
        "${HOME}/deployments/production/zraft/auth",
        "tcp://[2001:db8:85a3:8d3:1319:8a2e:370:7348]:7101",
    ],
)
def test_ordinary_paths_and_addresses_are_shown(text):
    assert redact(text) == text
