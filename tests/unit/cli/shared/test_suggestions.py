"""Suggested commands reach the same cluster as the command that prints them."""

import re
import shlex
import sys

import pytest

from tests.unit.cli.fake_client import silent
from tests.unit.cli.programs import run_cli
from zraft.errors import InvalidRequest


@pytest.fixture
def installed(tmp_path, monkeypatch):
    """Pretend that zraft is installed in a virtualenv that is not on the PATH."""
    scripts = tmp_path / "my env/bin"
    scripts.mkdir(parents=True)
    for name in ("zraft-cli", "zraft-chaos"):
        (scripts / name).touch(0o755)
    (tmp_path / "my env/app.key").touch()
    monkeypatch.setattr("zraft.system.commands.CHECKOUT", tmp_path / "my env/lib")
    monkeypatch.setattr(sys, "executable", str(scripts / "python"))
    monkeypatch.setattr(sys, "argv", [str(scripts / "zraft-cli")])
    monkeypatch.setenv("PATH", str(tmp_path))
    monkeypatch.delenv("UV", raising=False)
    monkeypatch.chdir(tmp_path)
    return scripts


def test_a_usage_error_points_to_the_help_of_this_installation(installed):
    assert run_cli("lease", "grant").stderr.endswith(" (see 'my env/bin/zraft-cli' lease grant --help)\n")


def test_completion_warns_unless_the_program_is_on_the_path(installed, monkeypatch):
    assert "PATH" in run_cli("completion", "bash").stderr
    monkeypatch.setenv("PATH", str(installed))
    assert run_cli("completion", "bash").stderr == ""


def suggested(text):
    """Return the arguments of each command in backticks."""
    commands = [shlex.split(command) for command in re.findall("`([^`]*)`", text)]
    assert {command[0] for command in commands} == {"zraft-cli"}, text
    return [command[1:] for command in commands]


@pytest.mark.parametrize(
    ("line", "options"),
    [
        ("set k v", []),
        ("-e a:1 set k v --endpoint=b:2 -e[::1]:3", ["-e", "a:1", "--endpoint", "b:2", "-e", "[::1]:3"]),
        ("--credentials 'my env/app.key' -o json set k v", ["--credentials", "my env/app.key"]),
        ("--credentials env:KEY set k v", ["--credentials", "env:KEY"]),
        ("--credentials= set k v", ["--credentials", ""]),
        ("--credentials pasted-secret set k v", []),
        ("set -- -e a:1", []),
    ],
)
def test_advice_from_a_node_gets_the_options_of_the_command(installed, client, line, options):
    client.error = InvalidRequest("run `zraft-cli usage`, or `zraft-cli recover` there")
    assert suggested(run_cli(*shlex.split(line)).stderr) == [[*options, "usage"], ["recover"]]


def test_options_after_a_usage_error_are_kept(installed):
    assert suggested(run_cli("del", "k", "-e", "a:1").stderr) == [["-e", "a:1", "delete", "KEY"]]


def test_notes_and_results_are_rewritten_but_json_is_not(installed, client):
    client.reports[0].update(feature_level=3, available_feature_level=4)
    options = ["-e", client.reports[0]["endpoint"]]
    assert suggested(run_cli(*options, "status").stderr) == [[*options, "finalize-upgrade"]]
    client.reports[:] = [{**client.reports[0], "faults": {"disk": {"full": True}}}, silent(2)]
    assert f"`zraft-chaos {shlex.join(options)} heal`" in run_cli(*options, "health").stdout
    assert "`zraft-chaos heal`" in run_cli(*options, "health", "-o", "json").stdout


def test_the_end_of_a_pipeline_and_a_repeated_recovery_get_the_options(installed, client, monkeypatch):
    error = InvalidRequest("run `zraft-cli inspect FILE | zraft-cli import`, or `zraft-cli recover` again")

    def fail(_path):
        raise error

    monkeypatch.setattr("zraft.cli.client_commands.backups.restore.load_config", fail)
    options = ["-c", "my env/app.key"]
    pipeline = ["inspect", "FILE", "|", "zraft-cli", *options, "import"]
    assert suggested(run_cli("recover", *options).stderr) == [pipeline, [*options, "recover"]]
