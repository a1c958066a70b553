"""The nodes of `zraft.testing` end with the process that started them, and no sooner."""

import os
import signal
import subprocess
import sys
import time
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager, suppress
from pathlib import Path

import pytest

from zraft.local.cluster import eventually
from zraft.testing import Cluster

PROGRAM = """
import os, sys
from {module} import {cluster}

cluster = {cluster}(1, sys.argv[1])
node = cluster.nodes["n1"]
{steps}
print(node.pid, flush=True)
sys.stdin.read()
"""

STEPS = {
    "starting": "node.start()",
    "paused": "cluster.start(); node.pause()",
    "restarted": "node.start(); cluster.restart_node('n1')",
    "with a surviving fork": "node.start()\nif not os.fork(): sys.stdin.read(); os._exit(0)",
    "another command": "node.command = lambda: ['sleep', '100']; node.start()",
    "from the fork server": "from tests.forking import forking_nodes\nwith forking_nodes(): cluster.start()",
}


def is_running(pid):
    state = subprocess.run(["ps", "-o", "stat=", "-p", str(pid)], capture_output=True, text=True).stdout.strip()
    return state[:1] not in ("", "Z")


@contextmanager
def orphan(folder, steps, module="zraft.testing", cluster="Cluster"):
    """Kill a program after its `steps`, and yield the process ID of its node."""
    command = [sys.executable, "-c", PROGRAM.format(steps=steps, module=module, cluster=cluster), folder]
    root = Path(__file__).parents[2]
    with subprocess.Popen(command, cwd=root, stdin=subprocess.PIPE, stdout=subprocess.PIPE) as program:
        pid = int(program.stdout.readline())
        try:
            assert is_running(pid)
            program.kill()
            yield pid
        finally:
            with suppress(ProcessLookupError):
                os.kill(pid, signal.SIGKILL)


@pytest.mark.sample(3)
@pytest.mark.parametrize("case", STEPS)
def test_a_node_ends_after_its_test_is_killed(tmp_path, case):
    with orphan(tmp_path, STEPS[case]) as pid:
        eventually("the node has ended", lambda: not is_running(pid))


def test_a_node_of_a_command_outlives_it(tmp_path):
    with orphan(tmp_path, "cluster.start()", "zraft.local.cluster", "UnguardedCluster") as pid:
        time.sleep(1)
        assert is_running(pid)


def test_a_node_outlives_the_thread_that_started_it():
    with Cluster(1) as cluster:
        with ThreadPoolExecutor() as pool:
            pool.submit(cluster.start).result()
        time.sleep(1)
        assert cluster.running


def test_no_guard_remains_after_unexpected_exits():
    guards = []
    with Cluster(1) as cluster:
        node = cluster.nodes["n1"]
        for _ in range(2):
            node.start()
            guards.append(node._guard)
            os.kill(node.pid, signal.SIGKILL)
            eventually("the node has ended", lambda: not node.is_running)
    assert None not in [guard.returncode for guard in guards]
