"""What the tests with real child processes share."""

import os
import signal
import subprocess
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager

import pytest

from tests.unit.client.fake_node import Store
from tests.unit.recipes.queue import isolated_jobs
from zraft.local import cluster
from zraft.recipes import Queue


@pytest.fixture
def store():
    return Store()


@pytest.fixture
def jobs(node, tmp_path):
    """The handler. No process that it has noted may outlast the test."""
    jobs = isolated_jobs.Jobs(node.endpoint, tmp_path)
    yield jobs
    pids = [*jobs.notes("loading"), *jobs.notes("subprocess")]
    try:
        eventually(lambda: not any(map(is_running, pids)))
    finally:
        for pid in filter(is_running, pids):
            os.kill(pid, signal.SIGKILL)


def eventually(condition):
    cluster.eventually("a child has got that far", condition, 40)


def is_running(pid):
    state = subprocess.run(["ps", "-o", "stat=", "-p", str(pid)], capture_output=True, text=True).stdout.strip()
    return state[:1] not in ("", "Z")


def filled(client, *values, max_attempts=1, **options):
    queue = Queue(client, "jobs", max_attempts=max_attempts, retry_delay=0, **options)
    for value in values:
        queue.put(value)
    return queue


def dead_letters(queue):
    found = {}
    while item := queue.dead_letters.take(0):
        with item:
            found[item.value.decode()] = item.error
    return found


@contextmanager
def working(queue, jobs, **options):
    with ThreadPoolExecutor(1) as pool:
        call = pool.submit(queue.work, jobs, isolate=True, **options)
        try:
            yield
        finally:
            queue.stop()
        call.result()
