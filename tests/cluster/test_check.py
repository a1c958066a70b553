"""`zraft-node --check` reads a configuration and its credentials, and changes nothing."""

import json
import socket
import subprocess
import sys

import pytest

from tests.unit.cli.programs import run_cli
from zraft.auth.files import RESTRICTED


@pytest.fixture
def config(tmp_path):
    """A node with authentication, whose ports are in use."""
    assert run_cli("auth", "init", str(tmp_path / "auth")).exit_code == 0
    with socket.create_server(("127.0.0.1", 0)) as client, socket.create_server(("127.0.0.1", 0)) as peer:
        addresses = {"client": f"127.0.0.1:{client.getsockname()[1]}", "peer": f"127.0.0.1:{peer.getsockname()[1]}"}
        settings = {"node": "n1", "data_dir": "var/n1", "cluster": {"n1": addresses}, "auth_dir": "auth"}
        (tmp_path / "n1.yaml").write_text(json.dumps(settings))
        yield tmp_path / "n1.yaml"


def check(config, *options):
    def files():
        return {path: path.stat().st_ctime_ns for path in (config.parent, *config.parent.rglob("*"))}

    before = files()
    command = [sys.executable, "-m", "zraft.cli.node", "--check", config, *options]
    done = subprocess.run(command, cwd=config.parent, capture_output=True, text=True, timeout=60)
    assert files() == before
    return done


def test_a_valid_configuration_needs_no_port_or_data_directory(config):
    done = check(config)
    assert (done.returncode, done.stdout, done.stderr) == (0, "the configuration of n1 is valid\n", "")


def test_what_a_start_only_warns_about_is_a_warning(config):
    with open(config.parent / "auth/clients", "a") as clients:
        clients.write(f"{RESTRICTED} web write prefix= {'k' * 40}\n")
    done = check(config)
    assert done.returncode == 0 and "that client is denied" in done.stderr


@pytest.mark.parametrize("name", ["n1.yaml", "auth/clients", "auth/cluster.key"])
def test_an_invalid_file_is_named_in_one_line(config, name):
    (config.parent / name).write_text("invalid\n")
    done = check(config)
    assert (done.returncode, done.stdout, done.stderr.count("\n")) == (2, "", 1) and name in done.stderr


def test_it_never_recovers(config):
    assert check(config, "--force-new-cluster", "--yes").returncode == 2
