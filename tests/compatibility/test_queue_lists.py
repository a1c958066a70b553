"""`zraft-cli queues` works in both directions with 0.7.0, which counts in the client and has only the query WAITERS."""

import json
import os
import subprocess
import sys
from concurrent.futures import ThreadPoolExecutor

import pytest

from tests.compatibility.released import CURRENT_CODE, Cluster
from zraft.client.waiting import finish
from zraft.local.cluster import eventually
from zraft.recipes import Queue
from zraft.recipes.adapters import awaited
from zraft.recipes.queue.hints import waited_queues


def listed(code, cluster):
    command = [sys.executable, "-m", "zraft.cli.main", "-e", cluster.endpoints[0], "--timeout", "30", "-o", "json"]
    environment = {**os.environ, "PYTHONPATH": str(code)}
    done = subprocess.run([*command, "queues"], cwd=code, env=environment, capture_output=True, check=True)
    return json.loads(done.stdout)


@pytest.mark.parametrize("is_node_old", [True, False])
def test_both_versions_list_the_same(releases, is_node_old):
    old_code = releases["0.7.0"]
    with Cluster(old_code if is_node_old else CURRENT_CODE, 1) as cluster, ThreadPoolExecutor() as pool:
        cluster.start()
        with cluster.client(30) as client:
            bad, idle = Queue(client, "bad", retry_delay=600), Queue(client, "idle")
            bad.put("job")
            bad.take().give_back()
            bad.dead_letters.put("job")
            taken = pool.submit(idle.take, 100)
            eventually("the worker waits", lambda: finish(waited_queues(awaited(client), b"", None)), 30)
            old, new = listed(old_code, cluster), listed(CURRENT_CODE, cluster)
            idle.put("job")
            taken.result().done()
    assert [row.pop("failing") for row in new] == [1, 0] and new == old
    assert [(row["delayed"], row["dead"], row["waiting_clients"]) for row in old] == [(1, 1, 0), (0, 0, 1)]
