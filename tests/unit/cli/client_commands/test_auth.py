"""zraft-cli keys, and the option --key of the programs."""

import json
import os

import pytest

from tests.unit.cli.programs import run_cli as run
from tests.unit.cli.programs import run_cluster
from zraft.config import load_config


def test_from_new_keys_to_none(tmp_path):
    folder = tmp_path / "keys"
    made = run("keys", "new", folder)
    assert made.exit_code == 0
    assert [line.split()[0] for line in made.stdout.splitlines()] == [
        str(folder / name) for name in ("cluster.key", "clients", "admin.key")
    ]
    assert run("keys", "new", folder).exit_code == 2
    assert json.loads(run("keys", "add", folder, "x", "--role", "read", "-o", "json").stdout) == [str(folder / "x.key")]
    assert run("keys", "remove", folder, "x").exit_code == 0
    assert run("keys", "add", folder, "web", "--role", "write").stdout == f"{folder / 'web.key'}\n"
    listed = json.loads(run("-o", "json", "keys", "list", folder).stdout)
    assert [(client["name"], client["role"]) for client in listed] == [("admin", "admin"), ("web", "write")]
    before = (folder / "web.key").read_text()
    assert run("keys", "renew", folder).stdout.splitlines() == [str(folder / "admin.key"), str(folder / "web.key")]
    assert (folder / "web.key").read_text() != before
    assert run("keys", "remove", folder, "web").exit_code == 0
    assert run("keys", "list", folder).stdout.splitlines()[1:][0].startswith("admin\tadmin\t")
    refused = run("keys", "remove", folder, "web")
    assert (refused.exit_code, refused.stderr) == (2, f"zraft-cli: {folder / 'clients'}: there is no web\n")


def test_no_command_prints_a_secret(tmp_path):
    folder = tmp_path / "keys"
    printed = [run("keys", "new", folder), run("keys", "add", folder, "web", "--role", "read")]
    secrets = [line.split()[1] for path in folder.glob("*.key") for line in path.read_text().splitlines() if "ecret " in
               line and not line.startswith("#")]  # fmt: skip
    printed += [run("keys", "list", folder), run("keys", "renew", folder)]
    assert len(secrets) == 3
    assert not [secret for secret in secrets for result in printed if secret in result.output]


@pytest.mark.parametrize("arguments", [("--key", "my.key", "get", "a"), ("get", "a", "--key", "my.key")])
def test_the_key_goes_to_every_client_of_the_program(client, monkeypatch, arguments):
    monkeypatch.setenv("ZRAFT_KEY", "another.key")
    run(*arguments)
    assert os.environ["ZRAFT_KEY"] == "my.key"


def test_a_cluster_of_this_machine_with_keys(tmp_path):
    made = run_cluster("--init", tmp_path, "--keys")
    assert made.exit_code == 0
    config = load_config(tmp_path / "n2.yaml")
    assert (config.keys, config.json, config.json_may_write) == (tmp_path / "keys", "tcp://127.0.0.1:7302", True)
    assert sorted(path.name for path in config.keys.iterdir()) == ["admin.key", "clients", "cluster.key"]
    assert run_cluster("--keys").exit_code == 2
