"""What zraft-cli, the blocking client and a node import, and when."""

import os
import signal
import subprocess
import sys
from urllib.request import ProxyHandler, build_opener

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
    assert commands == {"zraft.cli.client_commands.keys", "zraft.cli.client_commands.keys.key_values"}
    assert not imported & (UNWANTED | {"json", "socket", "traceback", "zraft.diagnosis", "zraft.net.curve"})


@pytest.mark.parametrize(
    ("words", "mode"),
    [
        ("get k", "all"),
        ("-e A -eB --timeout=1 --output json set k v", "all"),
        ("-c get lock set -- get", "normal"),
        ("watch get", "normal"),
    ],
)
def test_only_short_commands_make_every_import_lazy(words, mode):
    stub = "main.cli = type('Cli', (), {'main': lambda *_, **__: print(sys.get_lazy_imports())})"
    code = f"import sys; from zraft.cli import main; {stub}; main.main()"
    assert subprocess.check_output([sys.executable, "-c", code, *words.split()], text=True).strip() == mode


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


def test_a_running_node_imports_nothing(monkeypatch, tmp_path):
    """Its files may have been upgraded, and its descriptors may be short."""
    monkeypatch.setenv("PYTHONPROFILEIMPORTTIME", "1")
    monkeypatch.setenv("PYTHONPATH", str(tmp_path), prepend=os.pathsep)  # so that the node is not forked
    with Cluster(1, tmp_path) as cluster:
        cluster.start()
        node = cluster.nodes["n1"]
        started = len(node.log())
        assert "import time:" in node.log()
        os.kill(node.pid, signal.SIGHUP)
        cluster.kill_actor(node, "applier")
        with cluster.client(30) as client:
            client.set("key", "value", ttl=5)
            client.snapshot(node.endpoint)
            client.usage()
        url = node.config["http"]
        with build_opener(ProxyHandler({})).open(f"{url.replace('tcp', 'http')}/metrics", timeout=30) as response:
            response.read()
        assert node.stop() == 0
        assert [line for line in node.log()[started:].splitlines() if "import time:" in line] == []
