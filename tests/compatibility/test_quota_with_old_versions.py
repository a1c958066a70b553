"""Data and clients of 0.2.0 in a cluster that is far above its storage quota."""

import subprocess
import sys
from pathlib import Path

import yaml

from tests.compatibility.released import CURRENT_CODE, Cluster, interpreter
from zraft.recipes import Queue

MIB = 1024 * 1024
REJECTED = "repr(__import__('concurrent.futures').futures.ThreadPoolExecutor().submit(queue.put, 'x').exception())"


def test_an_overfull_queue_opens_whole_and_old_workers_drain_it(releases):
    with Cluster(releases["0.2.0"], nodes=1) as cluster:
        cluster.start()
        node = cluster.leader()
        with cluster.client(timeout=30) as client, interpreter(releases["0.2.0"], cluster) as old:
            for _ in range(7):
                Queue(client, "jobs").put(bytes(MIB))
            node.stop()
            (cluster.folder / "n1.yaml").write_text(yaml.safe_dump({**node.config, "quota_bytes": MIB}))
            node.code = CURRENT_CODE
            node.start()
            Queue(client, "jobs").put(bytes(MIB))
            assert client.status()[0]["quota_bytes"] is None
            command = [Path(sys.executable).with_name("zraft-cli"), "-e", node.endpoint, "finalize-upgrade"]
            refused = subprocess.run(command, capture_output=True, text=True)
            assert refused.returncode == 1 and "--lower-quota" in refused.stderr
            assert client.status()[0]["quota_bytes"] is None
            finalized = subprocess.run([*command, "--lower-quota"], capture_output=True, text=True, check=True)
            assert "warning: the store uses 800% of its quota" in finalized.stderr

            assert old("(queue := Queue(client, 'jobs')).size()") == 8
            assert old(REJECTED).startswith("InvalidRequest('set: quota exceeded")
            assert old("[queue.take(30).done() for _ in range(8)]") == [True] * 8
            assert old("queue.put('x'), queue.size()") == [None, 1]
