"""Mutated configuration and credential files load or raise ConfigError, which never reveals a secret."""

import json

import pytest
import yaml
from zmq.utils import z85

from tests.unit.fuzz.mutation import TOKENS, mutate_bytes, mutate_value
from zraft.auth import files
from zraft.errors import ConfigError
from zraft.net.curve import pair_of
from zraft.node.config import load_config
from zraft.protocol.kinds import ROLES

CONFIG = {
    "node": "n1",
    "data_dir": "data",
    "auth_dir": "auth",
    "cluster": {"n1": {"client": "tcp://127.0.0.1:7101", "peer": "tcp://[::1]:7201"}},
    "bind": {"client": "*:7101"},
    "json": "127.0.0.1:7301",
    "json_role": "read",
    "log": "json",
    "election_timeout_ms": [150, 300],
    "snapshot": {"entries": 10},
    "chaos": True,
}
TAGS = [f"!!{name} ".encode() for name in ("int", "float", "bool", "timestamp", "binary", "set", "omap", "map", "str")]
YAML_TOKENS = (*(token[:300] for token in TOKENS), *TAGS, b"&a ", b"*a ", b"<<: ", b"? ", b"0x" + b"f" * 5000)


def replace(path, data):
    path.unlink(missing_ok=True)  # truncating a file makes ext4 flush it
    path.touch(0o600)
    with path.open("ab") as file:
        file.write(data)
    return path


@pytest.mark.slow
def test_configuration_files(fuzz, tmp_path):
    texts = yaml.safe_dump(CONFIG).encode(), json.dumps(CONFIG).encode()

    def case(rng):
        if rng.random() < 0.4:
            config = {**CONFIG, "threads": [["applier"]]} if rng.random() < 0.2 else CONFIG
            data = json.dumps(mutate_value(rng, config)).encode()
        else:
            data = mutate_bytes(rng, rng.choice(texts), YAML_TOKENS)
        assert "\0" not in str(load_config(replace(tmp_path / "n1.yaml", data)).data_dir)

    fuzz(case, 300, ConfigError)


def test_nested_aliases_are_not_expanded(tmp_path):
    value = ["x"]
    for _ in range(6):
        value = [value] * 10  # PyYAML writes repeated objects as aliases
    with pytest.raises(ConfigError, match="too many values"):
        load_config(replace(tmp_path / "n1.yaml", yaml.safe_dump({**CONFIG, "node": value}).encode()))


@pytest.mark.slow
def test_credential_files(fuzz, tmp_path):
    node, client = (pair_of(z85.encode(bytes(range(first, first + 32))).decode()) for first in (1, 50))
    files.write_cluster_key(tmp_path, node)
    files.write_credentials(tmp_path / "web.key", "web", client, node.public)
    access = files.AccessList(node.public, {client.public: files.AccessEntry("web", ROLES["read"])})
    readers = [
        (files.read_cluster_key, (tmp_path / files.CLUSTER_FILE).read_bytes()),
        (files.read_credentials, (tmp_path / "web.key").read_bytes()),
        (lambda path: files.parse_clients(files.read_text(path), path), files.render_clients(access).encode()),
    ]

    def case(rng):
        read, data = rng.choice(readers)
        try:
            read(replace(tmp_path / "mutated", mutate_bytes(rng, data)))
        except ConfigError as error:
            assert node.secret[:10] not in str(error) and client.secret[:10] not in str(error)
            raise

    fuzz(case, 500, ConfigError)
