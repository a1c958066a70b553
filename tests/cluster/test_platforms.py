"""macOS and Windows, simulated in subprocesses. See `platforms/sitecustomize.py`."""

import os
import shutil
import subprocess
import sys
from pathlib import Path

import pytest

from zraft.testing import Cluster

ROOT = Path(__file__).parents[2]
NEEDS_UNIX = "Linux or macOS"

pytestmark = pytest.mark.skipif(sys.platform != "linux", reason="the simulation starts from Linux")


@pytest.fixture
def python(tmp_path):
    """Return a function that runs Python as on the given platform, and checks its exit status."""

    def run(platform, *arguments, status=0, stdin=b""):
        variables = {"PYTHONPATH": str(Path(__file__).with_name("platforms")), "SIMULATED_PLATFORM": platform}
        command, environment = [sys.executable, *map(str, arguments)], {**os.environ, **variables}
        done = subprocess.run(command, env=environment, cwd=tmp_path, input=stdin, capture_output=True, timeout=100)
        assert done.returncode == status, done.stderr.decode()
        return done

    return run


ON_MACOS = """
import os, socket, subprocess, sys, time, urllib.request
import zraft, zraft.recipes, zraft.testing
assert not os.path.exists("/proc/self") and not hasattr(socket, "SOCK_NONBLOCK")

with socket.socket(socket.AF_UNIX, socket.SOCK_DGRAM) as manager:
    manager.bind("notify")
    os.environ["NOTIFY_SOCKET"] = os.path.abspath("notify")
    from zraft.system.systemd import find_notifier
    find_notifier()("READY=1")
    assert manager.recv(100) == b"READY=1"

with zraft.testing.Cluster(3) as cluster:
    cluster.start()
    with cluster.client(30) as client:
        client.set("k", "v")
        cluster.leader().kill()
        assert client.get("k") == b"v"
    cluster.heal()
    cli = [sys.executable, "-m", "zraft.cli.main", "--timeout", "30", "-e", ",".join(cluster.endpoints)]
    for arguments in (["lock", "job", "--", "true"], ["backup", "backup"], ["top", "--times", "1"]):
        subprocess.run([*cli, *arguments], check=True)
    address = cluster.leader().config["http"].replace("tcp", "http")
    assert b"zraft_" in urllib.request.build_opener(urllib.request.ProxyHandler({})).open(f"{address}/metrics").read()
    assert not cluster.complaints()
"""


def test_nodes_clients_and_commands_work_on_macos(python, tmp_path):
    python("macos", "-c", ON_MACOS)
    assert (tmp_path / "backup").stat().st_size


ON_WINDOWS = """
import asyncio, logging, sys
from zraft import *
from zraft.recipes import Lock
from zraft.testing import Cluster
logging.basicConfig()

with Client(sys.argv[1], credentials=sys.argv[2]) as client, Lock(client, "job"):
    client.set("k", "v")

async def get():
    async with AsyncClient(sys.argv[1], credentials=sys.argv[2]) as client:
        return await client.get("k")

print(asyncio.SelectorEventLoop().run_until_complete(get()))
for call in (lambda: asyncio.ProactorEventLoop().run_until_complete(get()), lambda: start_node("n1.yaml"), Cluster):
    try:
        call()
    except ZraftError as error:
        print(error)
"""


def test_the_library_works_on_windows_or_says_why_not(python, tmp_path):
    with Cluster(1, tmp_path / "cluster", auth=True) as cluster:
        cluster.start()
        cluster.credentials.chmod(0o666)  # the mode of every writable file on Windows
        done = python("windows", "-c", ON_WINDOWS, cluster.endpoints[0], cluster.credentials)
    value, loop, node, local_cluster = done.stdout.decode().splitlines()
    assert (value, done.stderr) == ("b'v'", b"")
    assert "SelectorEventLoop" in loop and NEEDS_UNIX in node and NEEDS_UNIX in local_cluster


def test_client_commands_work_on_windows(python, cluster, tmp_path):
    def cli(line, **options):
        return python("windows", "-m", "zraft.cli.main", "-e", ",".join(cluster.endpoints), *line.split(), **options)

    assert b"watch" in cli("--help").stdout
    revision = int(cli("set windows/k v").stdout)
    assert cli("get windows/k").stdout == b"v\n"
    assert b"windows/k" in cli(f"watch windows/k --since {revision - 1} -n 1").stdout
    assert b"leader" in cli("status").stdout
    cli("locks")
    cli("backup backup")
    exported = cli("export --backup - windows/", stdin=(tmp_path / "backup").read_bytes()).stdout
    assert b"windows/k" in exported
    assert b"imported 1" in cli("import -", stdin=exported).stdout
    refusal = cli(f"restore backup -c {ROOT / 'configs/n1.yaml'} --members config --data-dir data", status=1)
    assert NEEDS_UNIX in refusal.stderr.decode() and not (tmp_path / "data").exists()


@pytest.mark.sample(4)
@pytest.mark.parametrize(
    "line",
    [
        "node n1.yaml",
        "cluster",
        "chaos heal",
        "bench put",
        "etcd",
        "web",
        "sim --seed 1 --seconds 1",
        "main lock job -- true",
        "main elect job -- true",
        "main watch k -- true",
        "main top",
        "main auth init keys",
    ],
)
def test_what_cannot_work_on_windows_says_so_in_one_line(python, tmp_path, line):
    module, *arguments = line.split()
    (error,) = python("windows", "-m", f"zraft.cli.{module}", *arguments, status=1).stderr.decode().splitlines()
    assert NEEDS_UNIX in error
    assert list(tmp_path.iterdir()) == []


def test_only_paths_are_expanded_on_windows(python, cluster, tmp_path, monkeypatch):
    def cli(*words, **options):
        return python("windows", "-m", "zraft.cli.main", "-e", ",".join(cluster.endpoints), *words, **options)

    monkeypatch.setenv("HOME", str(tmp_path))
    cli("backup", "~/-1.backup")
    shutil.copy(tmp_path / "-1.backup", tmp_path / "-2.backup")
    cli("set", "~/$HOME", "*.backup")
    with cluster.client() as client:
        assert client.get("~/$HOME") == b"*.backup"
    assert b"most recent" in cli("inspect", "$HOME/*.backup").stdout
    assert b"-1.backup" in cli("inspect", "-1.*").stdout
    assert b"several files" in cli("export", "--backup", "*.backup", status=2).stderr
    for path in ("~/b.key", "$HOME/b.key"):
        assert bytes(tmp_path / "b.key") in cli("--credentials", path, "get", "k", status=2).stderr


FAILED_WRITE = """
import errno, sys
from zraft.cli.shared.program import Command

def write():
    raise OSError(errno.EINVAL, "Invalid argument", *sys.argv[1:])

Command("program", callback=write)([])
"""


def test_a_closed_pipe_ends_a_command_silently_on_windows(python):
    assert python("windows", "-c", FAILED_WRITE, status=141).stderr == b""
    assert b"a?b: Invalid argument" in python("windows", "-c", FAILED_WRITE, "a?b", status=2).stderr


def test_the_scripts_in_bin_refer_windows_users_to_pip(python, tmp_path):
    shutil.copytree(ROOT / "bin", tmp_path / "bin")
    (error,) = python("windows", "bin/zraft-cli", status=1).stderr.decode().splitlines()
    assert NEEDS_UNIX in error and "pip install" in error
