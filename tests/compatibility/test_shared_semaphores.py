"""A semaphore stays within its limit in a rolling deploy, and locks of either version exclude it."""

import pytest

from tests.compatibility.released import CURRENT_CODE, Cluster, interpreter
from zraft.local.cluster import eventually

LIMIT = 3

# Each holder creates a file, so the count of holders does not rely on the cluster.
WORKERS = """
import os, pathlib, random, threading, time
from concurrent.futures import ThreadPoolExecutor

def work(stop, folder, kind):
    counts = []
    while not stop.wait(random.uniform(0, 0.02)):
        with Semaphore(client, name, 3, ttl=600) if kind == "permit" else Lock(client, name, ttl=600) as lock:
            (marker := pathlib.Path(folder, str(lock.token))).touch()
            time.sleep(0.02)
            counts.append(len(os.listdir(folder)))
            marker.unlink()
        acquisitions.append(counts[-1])
    return max(counts, default=0)

def start(folder, kinds):
    stop, threads = threading.Event(), ThreadPoolExecutor(len(kinds))
    workers = [threads.submit(work, stop, folder, kind) for kind in kinds]
    return lambda: stop.set() or [worker.result(60) for worker in workers]

acquisitions = []
"""


@pytest.fixture(scope="module")
def programs(released_code, cluster: Cluster):
    with interpreter(released_code, cluster) as old, interpreter(CURRENT_CODE, cluster) as new:
        for program in old, new:
            program(f"exec({WORKERS!r}, shared := dict(client=client, Lock=Lock, Semaphore=Semaphore))")
        yield old, new


@pytest.fixture
def old_and_new(programs, request):
    for program in programs:
        program(f"shared.update(name=(name := {request.node.name!r}))")
    return programs


def wait_for_acquisitions(*programs):
    for program in programs:
        program("shared['acquisitions'].clear()")
    eventually("all acquire", lambda: all(each("len(shared['acquisitions'])") >= 20 for each in programs), 60)


def test_a_current_semaphore_waits_for_a_released_lock(old_and_new):
    old, new = old_and_new
    assert old("(held := Lock(client, name)).acquire()")
    assert not new(f"(permit := Semaphore(client, name, {LIMIT})).acquire(timeout=0.2)")
    new("(waiter := pool.submit(permit.acquire))")
    old("held.release()")
    assert new("waiter.result(15)")
    assert not old("held.acquire(timeout=0.2)")
    new("permit.release()")


def test_a_released_semaphore_counts_current_holders(old_and_new):
    old, new = old_and_new
    assert new("(held := Semaphore(client, name, 2)).acquire()")
    assert old("(permit := Semaphore(client, name, 2)).acquire(timeout=15)")
    assert not old("Semaphore(client, name, 2).acquire(timeout=0.2)")
    assert not new("Semaphore(client, name, 2).acquire(timeout=0.2)")
    old("permit.release()")
    new("held.release()")


def test_a_deploy_can_raise_the_limit_beside_released_holders(old_and_new):
    old, new = old_and_new
    assert old("(held := Semaphore(client, name, 2)).acquire()")
    assert new("(permits := Semaphore(client, name, 3)).acquire(timeout=15) and permits.acquire(timeout=15)")
    assert not new("Semaphore(client, name, 3).acquire(timeout=0.2)")
    old("(waiter := pool.submit(Semaphore(client, name, 2).acquire))")
    new("permits.release(), permits.release()")
    assert old("waiter.result(15)")


def test_the_limit_holds_through_a_rolling_deploy_and_a_failover(old_and_new, cluster, tmp_path):
    old, new = old_and_new
    start = f"(stop := shared['start']({str(tmp_path)!r}, ['permit'] * 5))"
    old(start)
    wait_for_acquisitions(old)
    new(start)
    wait_for_acquisitions(old, new)
    cluster.kill_node(leader := cluster.leader())
    wait_for_acquisitions(old, new)
    cluster.restart_node(leader)
    assert max(old("stop()")) <= LIMIT
    wait_for_acquisitions(new)
    eventually("all permits were held at once", lambda: new("max(shared['acquisitions'])") >= LIMIT, 60)
    assert max(new("stop()")) == LIMIT


def test_released_locks_exclude_current_semaphores_under_load(old_and_new, tmp_path):
    old, new = old_and_new
    old(f"(stop := shared['start']({str(tmp_path)!r}, ['lock'] * 2))")
    new(f"(stop := shared['start']({str(tmp_path)!r}, ['permit'] * 5))")
    wait_for_acquisitions(old, new)
    assert old("stop()") == [1, 1] and max(new("stop()")) <= LIMIT
