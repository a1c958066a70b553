"""Released and current clients share a counter, a lock and a queue with idle workers, on nodes of either version."""

import os
from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack
from typing import Any, NamedTuple

import pytest

import zraft
from tests.compatibility.released import CURRENT_CODE, Cluster, interpreter, releases_since
from zraft.local.cluster import eventually
from zraft.recipes import Counter, Lock, Queue

LEVEL_4_VERSIONS = (*releases_since("0.4.0"), "current")
LINING_UP = ("0.4.0", "0.5.0", "0.6.0")
"""The versions whose idle workers write a key."""
PAIRS = [*((version, version) for version in releases_since("0.2.0")), ("current", "0.3.0")]
"""The version of the node, and that of the released client."""


class Fleet(NamedTuple):
    cluster: Cluster
    old: Callable[[str], Any]
    has_level_4: bool
    old_knows_level_4: bool
    old_lines_up: bool


@pytest.fixture(scope="module", params=PAIRS, ids="-".join)
def fleet(releases, request):
    node, client = request.param
    with Cluster(CURRENT_CODE if node == "current" else releases[node], nodes=1) as cluster:
        cluster.start()
        with interpreter(releases[client], cluster) as old:
            yield Fleet(cluster, old, node in LEVEL_4_VERSIONS, client in LEVEL_4_VERSIONS, client in LINING_UP)
        assert cluster.complaints() == []


def test_each_number_of_a_counter_is_issued_once(fleet):
    cluster, old, *_ = fleet
    with cluster.client(timeout=15) as client:
        old("(adding := pool.submit(lambda: [Counter(client, 'n').add() for _ in range(30)]))")
        numbers = [Counter(client, "n").add() for _ in range(30)]
        assert sorted(numbers + old("adding.result(30)")) == list(range(1, 61))
        if fleet.has_level_4:
            assert client.increment("n") == 61
        else:
            with pytest.raises(zraft.Unsupported, match="finalize-upgrade"):
                client.increment("n")


def test_idle_workers_and_an_old_one_each_get_an_item(fleet):
    cluster, old, *_ = fleet
    with ThreadPoolExecutor(4) as pool, ExitStack() as stack:
        client, *others = [stack.enter_context(cluster.client(timeout=15)) for _ in range(5)]
        workers = [pool.submit(Queue(other, "jobs").take, 60) for other in others]
        old("(worker := pool.submit((queue := Queue(client, 'jobs')).take, 60))")
        in_line = int(fleet.old_lines_up)
        eventually("the old worker lines up", lambda: client.range("jobs/.idle/", limit=0).total == in_line)
        assert old("queue.size()") == 0
        old("[queue.put(value) for value in 'abcde']")
        values = [worker.result(30).value.decode() for worker in workers]
        assert sorted([*values, old("worker.result(30).value")]) == list("abcde")
        assert client.range("jobs/.idle/") == []


def test_holders_of_either_version_are_listed(fleet):
    cluster, old, *_ = fleet
    with cluster.client(timeout=15) as client:
        lock = Lock(client, "report")
        assert old("(reader := ReadWriteLock(client, 'report').reader()).acquire()")
        assert lock.locked()
        pid = old("import_module('os').getpid()") if fleet.old_knows_level_4 else None
        assert [(holder.token, holder.pid) for holder in lock.holders()] == [(old("reader.token"), pid)]
        old("reader.release()")
        with lock:
            assert not old("reader.acquire(timeout=0)")
            assert [holder.pid for holder in lock.holders()] == [os.getpid() if fleet.has_level_4 else None]
