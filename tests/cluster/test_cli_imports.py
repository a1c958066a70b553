"""What zraft-cli and the blocking client import, which decides how fast they start."""

import subprocess
import sys

import pytest

from zraft.testing import Cluster

UNWANTED = {
    "asyncio",
    "concurrent",
    "difflib",
    "hashlib",
    "shutil",
    "ssl",
    "subprocess",
    "tempfile",
    "yaml",
    "zraft.auth",
    "zraft.messages",
    "zraft.node",
    "zraft.recipes",
    "zraft.statemachine",
    "zraft.storage",
}


@pytest.fixture(scope="module")
def endpoint(tmp_path_factory):
    with Cluster(1, tmp_path_factory.mktemp("cluster")) as cluster:
        cluster.start()
        with cluster.client() as client:
            client.set("key", "value")
        yield cluster.endpoints[0].replace("127.0.0.1", "localhost")  # a name needs more code


def imported_by(action, after):
    """Return the modules that `action` imports in a new process that has run `after`."""
    report = "atexit.register(lambda: print(*set(sys.modules) - before, file=sys.stderr))"
    code = f"import atexit, sys\n{after}\nbefore = set(sys.modules)\n{report}\n{action}"
    done = subprocess.run([sys.executable, "-c", code], capture_output=True, text=True, check=False)
    assert done.returncode == 0, done.stderr
    return set(done.stderr.split())


@pytest.mark.essential
@pytest.mark.parametrize("command", ["get key", "set key value"])
def test_get_and_set_import_no_more_than_they_need(endpoint, command):
    action = f"from zraft.cli.main import main; main({['--endpoint', endpoint, *command.split()]})"
    imported = imported_by(action, after="import click, msgpack, zmq")  # what they import is not our choice
    commands = {name for name in imported if name.startswith("zraft.cli.client_commands.")}
    assert commands == {"zraft.cli.client_commands.key_values"}
    assert not imported & UNWANTED


@pytest.mark.essential
def test_a_blocking_client_imports_nothing_once_it_exists(endpoint):
    """An import could deadlock in a signal handler, in a finalizer or after a fork, and needs a file descriptor."""
    action = """
watch = client.watch("key")
with client.lease(5) as lease:
    client.set("key", "value", lease=lease)
    next(watch)
client.transact(lambda transaction: transaction.set("key", transaction.get("key") or "value"))
client.range("")
client.status()
client.close()
"""
    assert imported_by(action, after=f"import zraft; client = zraft.Client({endpoint!r})") == set()
