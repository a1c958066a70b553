"""zraft-cli auth, --credentials, and their aliases."""

import json
import os

import pytest

from tests.unit.cli.programs import assert_error, run_cluster
from tests.unit.cli.programs import run_cli as run
from tests.wording import mentions
from zraft.node.config import load_config


def test_credentials_can_be_created_listed_rotated_and_removed(tmp_path):
    directory = tmp_path / "keys"
    made = run("auth", "init", directory)
    assert made.exit_code == 0
    assert [line.split()[0] for line in made.stdout.splitlines()] == [
        str(directory / name) for name in ("cluster.key", "clients", "admin.key")
    ]
    assert run("auth", "init", directory).exit_code == 2
    assert json.loads(run("auth", "add", directory, "x", "--role", "read", "-o", "json").stdout) == [
        str(directory / "x.key")
    ]
    assert run("auth", "remove", directory, "x").exit_code == 0
    assert run("auth", "add", directory, "web", "--role", "write").stdout == f"{directory / 'web.key'}\n"
    listed = json.loads(run("-o", "json", "auth", "list", directory).stdout)
    assert [(client["name"], client["role"]) for client in listed] == [("admin", "admin"), ("web", "write")]
    before = (directory / "web.key").read_text()
    assert run("auth", "rotate", directory).stdout.splitlines() == [
        str(directory / "admin.key"),
        str(directory / "web.key"),
    ]
    assert (directory / "web.key").read_text() != before
    assert run("auth", "remove", directory, "web").exit_code == 0
    assert run("auth", "list", directory).stdout.splitlines()[1:][0].startswith("admin\tadmin\t")
    refused = run("auth", "remove", directory, "web")
    assert_error(refused, 2, f"zraft-cli: {directory / 'clients'}: ... no client ... web")


def test_no_command_prints_a_secret(tmp_path):
    directory = tmp_path / "keys"
    printed = [run("auth", "init", directory), run("auth", "add", directory, "web", "--role", "read")]
    lines = [line for path in directory.glob("*.key") for line in path.read_text().splitlines()]
    secrets = [line.split()[1] for line in lines if line.startswith(("secret ", "node-secret "))]
    printed += [run("auth", "list", directory), run("auth", "rotate", directory)]
    assert len(secrets) == 3
    assert not [secret for secret in secrets for result in printed if secret in result.output]


@pytest.mark.parametrize("line", ["--credentials my.key get a", "get a --credentials my.key"])
def test_credentials_are_passed_to_child_processes(client, monkeypatch, line):
    monkeypatch.setenv("ZRAFT_CREDENTIALS", "another.key")
    run(*line.split())
    assert os.environ["ZRAFT_CREDENTIALS"] == "my.key"


@pytest.mark.parametrize("name", ["admin.key", "cluster.key"])
def test_errors_do_not_quote_misplaced_credentials(tmp_path, name):
    run("auth", "init", tmp_path)
    path = tmp_path / name
    text = path.read_text()
    [secret] = [line.split()[1] for line in text.splitlines() if line.startswith(("secret ", "node-secret "))]
    for arguments in (
        ("--credentials", text, "get", "k"),
        ("get", "--", "k", *text.split()),
        ("-c", text, "get", "k"),
        ("-c", path, "get", "k"),
        ("auth", "list", text),
        ("import", path),
        ("txn", path),
    ):
        result = run(*arguments)
        assert result.exit_code == 2
        assert not any(secret[start : start + 10] in result.output for start in range(31)), arguments[0]


def test_init_writes_a_cluster_that_requires_authentication(tmp_path):
    made = run_cluster("--init", tmp_path, "--auth")
    assert made.exit_code == 0
    config = load_config(tmp_path / "n2.yaml")
    assert (config.auth_dir, config.json, config.warnings) == (tmp_path / "keys", None, ())
    assert sorted(path.name for path in config.auth_dir.iterdir()) == ["admin.key", "clients", "cluster.key"]
    assert run_cluster("--auth").exit_code == 2


@pytest.mark.parametrize("option", ["--prefix", "--read-prefix"])
@pytest.mark.parametrize(
    ("prefix", "words"),
    [("tenant1", "tenant12 ... --allow-overlap ... separator"), ("app/*", "not a pattern ... --allow-overlap")],
)
def test_a_prefix_without_a_separator_must_be_asked_for(tmp_path, option, prefix, words):
    run("auth", "init", tmp_path)
    add = ("auth", "add", tmp_path, "web", "--role", "read", option, "a/", option, prefix)
    refused = run(*add)
    assert refused.exit_code == 2 and mentions(refused.stderr, words)
    assert run(*add, "--allow-overlap").exit_code == 0
    assert f"prefix={prefix.replace('*', '%2A')}" in run("auth", "list", tmp_path).stdout


def test_prefixes_are_added_and_listed(tmp_path):
    run("auth", "init", tmp_path)
    add = ("auth", "add", tmp_path, "web", "--role", "write", "--read-prefix", "shared/")
    assert mentions(run(*add).stderr, "not write ... key")
    assert run(*add, "--prefix", "my app/", "--prefix", os.fsdecode(b"\xff\x1b")).exit_code == 0
    web = json.loads(run("-o", "json", "auth", "list", tmp_path).stdout)[1]
    assert (web["prefixes"], web["read_prefixes"]) == (["my%20app/", "%FF%1B"], ["shared/"])
    assert run("auth", "list", tmp_path).stdout.endswith("\tprefix=my%20app/ prefix=%FF%1B read-prefix=shared/\n")


def test_one_client_can_be_rotated_and_its_old_key_retired(tmp_path):
    def listed():
        return json.loads(run("-o", "json", "auth", "list", tmp_path).stdout)

    run("auth", "init", tmp_path)
    run("auth", "add", tmp_path, "web", "--role", "write", "--prefix", "web/")
    admin, web = listed()
    for command in ("rotate", "retire", "old-keys"):
        for name in ("", "wbe"):
            assert_error(run("auth", command, tmp_path, name), 2, "zraft-cli: ... no client named")
    rotated = run("auth", "rotate", tmp_path, "web")
    assert rotated.stdout == f"{tmp_path / 'web.key'}\n"
    assert mentions(rotated.stderr, "old key of web stays valid ... auth retire") and rotated.stderr.count("\n") == 1
    key = listed()[1]["key"]
    assert listed() == [admin, {**web, "key": key, "old_keys": [web["key"]]}]
    assert mentions(run("auth", "list", tmp_path).stderr, "old keys ... web")
    assert run("auth", "retire", tmp_path, "web").stdout == f"{web['key']}\n"
    assert listed() == [admin, {**web, "key": key}]
    again = run("auth", "retire", tmp_path, "web")
    assert (again.exit_code, again.stdout) == (0, "")


def test_remove_prints_the_permissions_and_files_that_it_deleted(tmp_path):
    run("auth", "init", tmp_path)
    run("auth", "add", tmp_path, "web", "--role", "write", "--prefix", "web/")
    line, file = run("auth", "remove", tmp_path, "web").stdout.splitlines()
    assert "web write prefix=web/" in line and str(tmp_path / "web.key") in file
