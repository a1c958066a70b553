"""End-to-end tests of zraft.testing: the examples in docs/guides/testing.md, and `Cluster` without pytest."""

import os
import re
import subprocess
import sys
from pathlib import Path

import pytest

from tests.missing_packages import needs
from zraft.local.cluster import eventually
from zraft.testing import Cluster, NotInTime

ROOT = Path(__file__).parents[2]
PAGE = (ROOT / "docs/guides/testing.md").read_text("utf-8")
CONFTEST, *TESTS, FREEZEGUN, WITHOUT_PYTEST = re.findall(r"^```python\n(.*?)^```", PAGE, re.DOTALL | re.MULTILINE)


def run_pytest(folder, *files, options=()):
    for name, text in files:
        (folder / name).write_text(text)
    command = [sys.executable, "-m", "pytest", "-q", "-p", "no:cacheprovider", "--rootdir", str(folder), str(folder)]
    command += [f"--basetemp={folder / '.pytest'}", *options]  # or it would clean up after other runs, and may warn
    environment = {name: value for name, value in os.environ.items() if not name.startswith("PYTEST_")}
    return subprocess.run(command, cwd=folder, env=environment, capture_output=True, text=True, timeout=100)


def test_the_example_in_the_documentation(tmp_path):
    done = run_pytest(tmp_path, ("conftest.py", CONFTEST), ("test_mine.py", "\n".join(TESTS)))
    assert done.returncode == 0 and "2 passed" in done.stdout, done.stdout


FROZEN_TESTS = """
import asyncio, datetime
from zraft.recipes import AsyncLock, AsyncQueue, Lock, Queue

def test_mine(namespace, async_namespace):
    async def wait_longer_than_the_ttl():
        async with AsyncLock(async_namespace, "async", ttl=3) as lock:
            assert await AsyncQueue(async_namespace, "jobs").take(4) is None
            await async_namespace.set("k", "v", fence=lock)

    with Lock(namespace, "before", ttl=3) as before:
        with new_year, Lock(namespace, "during", ttl=3) as during:
            assert Queue(namespace, "jobs").take(0.2) is None
            asyncio.run(wait_longer_than_the_ttl())
            assert datetime.date.today().year == 2030
            assert namespace.transact(lambda _: datetime.datetime.now()).year == 2030
            namespace.set("k", "v", fence=during)
        namespace.set("k", "v", fence=before)
"""


@pytest.mark.long
def test_locks_and_timeouts_work_with_the_advice_on_freezegun(tmp_path):
    files = ("conftest.py", CONFTEST), ("test_mine.py", FREEZEGUN + FROZEN_TESTS)
    done = run_pytest(tmp_path, *files, options=["--timeout", "60"])
    assert done.returncode == 0 and "1 passed" in done.stdout, done.stdout


@pytest.mark.long
def test_the_example_without_pytest():
    subprocess.run([sys.executable, "-c", WITHOUT_PYTEST], check=True, timeout=60)


@pytest.mark.long
def test_an_unexpected_node_exit_fails_the_users_test(tmp_path):
    test = "import os, signal\ndef test_mine(cluster):\n    os.kill(cluster.nodes['n2'].pid, signal.SIGKILL)\n"
    test += "    cluster.nodes['n2'].wait()\n"
    conftest = "from zraft.testing import cluster\n"
    done = run_pytest(tmp_path, ("conftest.py", conftest), ("test_mine.py", test))
    assert done.returncode == 1 and "n2 exited unexpectedly" in done.stdout, done.stdout


NAMESPACE_TESTS = """
import asyncio, pytest, zraft
from zraft.recipes import Lock

earlier = []

@pytest.mark.parametrize("number", range(4))
def test_mine(namespace, async_namespace, number):
    assert (namespace._root_client.range(""), namespace._root_client.leases()) == ([], [])
    for other in earlier:
        assert other.namespace_prefix != namespace.namespace_prefix
        with pytest.raises(zraft.Closed):
            other.ping()
    namespace.set_many(dict.fromkeys(map(str, range(5000 if number == 0 else 1)), "v"))
    assert asyncio.run(async_namespace.get("0")) == b"v"
    assert Lock(namespace, "lock", ttl=3600).acquire(0)
    earlier.append(namespace)
    with open("nodes", "a") as file:
        print(namespace.status()[0]["pid"], file=file)
"""


@pytest.mark.sample(1)
@pytest.mark.parametrize("workers", [0, 2])
def test_namespaces_are_empty_and_share_one_node_per_process(tmp_path, workers):
    files = ("conftest.py", "from zraft.testing import async_namespace, namespace"), ("test_mine.py", NAMESPACE_TESTS)
    done = run_pytest(tmp_path, *files, options=["-n", str(workers), "-W", "error"])
    assert done.returncode == 0 and "4 passed" in done.stdout, done.stdout
    pids = set((tmp_path / "nodes").read_text().split())
    assert len(pids) == max(1, workers)
    for pid in pids:
        with pytest.raises(ProcessLookupError):
            os.kill(int(pid), 0)


def test_pytest_is_not_needed_without_the_fixture():
    code = "import sys, zraft.testing; zraft.testing.Cluster; assert not any('pytest' in name for name in sys.modules)"
    subprocess.run([sys.executable, "-c", code], check=True, timeout=30)


def voters_of(cluster):
    """Return the voters from the leader's status; an empty set during a change."""
    report = cluster.statuses()[cluster.wait_for_leader()]
    return set() if report["change"] else {member["id"] for member in report["members"] if member["role"] == "voter"}


def test_link_faults_tolerate_joining_and_removed_nodes():
    """Nodes reject link rules for non-members, except for removed nodes that still request votes."""
    with Cluster(nodes=3) as cluster:
        cluster.start()
        joining = cluster.start_joining("n4")
        cluster.isolate("n4")
        cluster.delay(1, 5)
        assert set(cluster.statuses()["n1"]["faults"]["links"]) == {"n2", "n3"}
        cluster.heal()
        with cluster.client(timeout=15.0) as client:
            client.add_member("n4", joining.peer, joining.endpoint)
            eventually("n4 votes", lambda: voters_of(cluster) == {"n1", "n2", "n3", "n4"})
            client.remove_member("n2")
            eventually("n2 is out", lambda: voters_of(cluster) == {"n1", "n3", "n4"})
        cluster.isolate("n1")
        assert {"n3", "n4"} <= set(cluster.statuses()["n1"]["faults"]["links"]) <= {"n2", "n3", "n4"}
        for node in cluster.nodes.values():
            node.kill()
        with pytest.raises(NotInTime, match="leader"):
            cluster.wait_for_leader(0.1)
    assert not cluster.folder.exists()


def test_ruff_keeps_the_imports_of_the_documented_conftest():
    needs("ruff")
    command = [sys.executable, "-m", "ruff", "check", "--isolated", "--fix", "--stdin-filename", "conftest.py"]
    assert subprocess.run(command, input=CONFTEST, capture_output=True, text=True, timeout=60).stdout == CONFTEST


@pytest.mark.sample(1)
@pytest.mark.parametrize("imports", ["", "from zraft.testing import Cluster, cluster\n"])
def test_the_package_is_a_pytest_plugin(tmp_path, imports):
    files = ("conftest.py", imports + 'pytest_plugins = ["zraft.testing"]'), ("test_mine.py", TESTS[0])
    done = run_pytest(tmp_path, *files, options=["-W", "error"])
    assert done.returncode == 0 and "1 passed" in done.stdout, done.stdout + done.stderr
