"""The storage quota on real nodes."""

import json
import os
import shutil
import socket
import subprocess
import sys
import time
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path
from urllib.request import urlopen

import pytest
import yaml

from zraft import QuotaExceeded
from zraft.local.cluster import eventually
from zraft.recipes import Lock, Queue

MIB = 1024 * 1024
CLI = Path(sys.executable).with_name("zraft-cli")
PATIENT = {"election_timeout_ms": [1000, 2000]}


def fill(client):
    """Leave less room than the smallest key needs."""
    for size in (MIB // 16, 4096, 0):
        with pytest.raises(QuotaExceeded, match="delete keys, or raise"):
            for number in range(100):
                client.set(f"{size}/{number}", bytes(size))


def cli(cluster, *arguments):
    command = [CLI, "-e", cluster.endpoints[0], *arguments]
    return subprocess.run(command, capture_output=True, text=True, timeout=60)


def wait_for_quota(cluster, quota):
    eventually(
        f"the quota is {quota}", lambda: cluster.statuses().get(cluster.leader().name, {}).get("quota_bytes") == quota
    )


def test_a_full_store_reports_it_and_its_queue_drains(make_cluster, tmp_path):
    cluster = make_cluster(1, quota_bytes=2 * MIB)
    node = cluster.leader()
    with cluster.client(timeout=20) as client:
        queue = Queue(client, "jobs", max_attempts=3)
        queue.put(bytes(MIB))
        fill(client)

        rejected, health = cli(cluster, "set", "one more", "key"), cli(cluster, "health")
        assert rejected.returncode == 1 and "quota exceeded" in rejected.stderr
        assert health.returncode == 1 and "of its quota" in health.stdout
        assert "warning: the store uses" in cli(cluster, "finalize-upgrade").stderr
        assert cli(cluster, "backup", tmp_path / "backup").returncode == 0
        with urlopen(node.config["http"].replace("tcp", "http") + "/metrics") as metrics:
            assert b"zraft_quota_bytes 2097152" in metrics.read()
        with socket.create_connection(("127.0.0.1", node.json_port)) as port, port.makefile() as lines:
            port.sendall(b'{"op":"set","key":"one more","value":"key"}\n')
            assert json.loads(lines.readline())["code"] == "quota_exceeded"
        with pytest.raises(QuotaExceeded):
            queue.put("later", delay=5)

        with Lock(client, "cleanup"):
            assert queue.take(20).give_back(delay=1)
            item = queue.take(20)
            lease = client.grant_lease(600).id
            client.set_many({f"other/{number}/{lease:x}": bytes(4000) for number in range(600)}, lease=lease)
            failed_at = time.time()
            assert item.give_back(delay=2.3)
            assert queue.counts().delayed == 1, "the job has paid for its delay, although the reserve is in use"
            item = queue.take(20)
            assert time.time() >= failed_at + 2.3 and item.attempts == 3
            assert item.give_back()
            client.revoke_lease(lease)
            assert queue.dead_letters.take(20).done()
        queue.put(bytes(MIB // 2))


def test_a_full_store_is_restored_whole_under_a_smaller_quota(make_cluster, tmp_path):
    cluster = make_cluster(1, quota_bytes=2 * MIB)
    node, config = cluster.leader(), cluster.folder / "n1.yaml"
    with cluster.client(timeout=20) as client:
        fill(client)
        before = list(client.range(""))
    assert cli(cluster, "backup", tmp_path / "backup").returncode == 0
    node.kill()
    shutil.rmtree(cluster.folder / node.config["data_dir"])
    config.write_text(yaml.safe_dump({**node.config, "quota_bytes": MIB}))
    subprocess.run([CLI, "-c", config, "restore", tmp_path / "backup"], check=True, timeout=60)
    node.start()
    with cluster.client(timeout=20) as client:
        assert list(client.range("")) == before
        with Lock(client, "cleanup"), pytest.raises(QuotaExceeded, match=str(MIB)):
            client.set("one more", "key")
        client.delete_prefix("")
        client.set("one more", "key")


def test_the_smallest_voter_decides(make_cluster):
    cluster = make_cluster(3, quota_bytes=8 * MIB)

    def restart(node, quota):
        node.kill()
        (cluster.folder / f"{node.name}.yaml").write_text(yaml.safe_dump({**node.config, "quota_bytes": quota}))
        node.start()

    assert {(each["quota_bytes"], each["members_index"]) for each in cluster.wait_converged().values()} == {
        (8 * MIB, 1)
    }
    small = cluster.followers()[0]
    restart(small, 4 * MIB)
    wait_for_quota(cluster, 4 * MIB)
    small.kill()
    for node in cluster.running:
        restart(node, 16 * MIB)
    with cluster.client(timeout=30) as client:
        joining = cluster.start_joining("n4")
        client.add_member("n4", joining.peer, joining.endpoint, learner=True)
        client.set("applied", "")
        wait_for_quota(cluster, 4 * MIB)
        client.remove_member(small.name)
        wait_for_quota(cluster, 16 * MIB)
        client.promote_member("n4")
        wait_for_quota(cluster, 8 * MIB)


@pytest.mark.long
@pytest.mark.timeout(900)
@pytest.mark.parametrize(("size", "batch"), [(1, 2000), (MIB, 2)], ids=["tiny", "large"])
def test_a_full_cluster_survives_under_a_memory_limit(make_cluster, tmp_path, monkeypatch, size, batch):
    limit = f"import resource; resource.setrlimit(resource.RLIMIT_DATA, ({512 * MIB}, {512 * MIB}))"
    (tmp_path / "sitecustomize.py").write_text(limit)
    monkeypatch.setenv("PYTHONPATH", str(tmp_path), prepend=os.pathsep)
    cluster = make_cluster(3, snapshot={"keep": 0}, **PATIENT)
    wait_for_quota(cluster, 74 * MIB)
    with cluster.client(timeout=120) as client, ThreadPoolExecutor() as pool:

        def write(start, byte):
            client.set_many(dict.fromkeys((b"%08d" % number for number in range(start, start + batch)), byte * size))

        with pytest.raises(QuotaExceeded):
            for end in range(0, 1000 * batch, batch):
                write(end, b"a")
        # Snapshots go up through the keys, so going down makes them retain the most old values.
        snapshots = [pool.submit(client.snapshot, endpoint) for endpoint in cluster.endpoints]
        for start in reversed(range(0, end, batch)):
            write(start, b"b")
        assert all(snapshot.result().index for snapshot in snapshots)
        for endpoint in cluster.endpoints:
            client.snapshot(endpoint, client.revision())
        before = cluster.wait_converged(120)["n1"]
        assert before["store_bytes"] > 72 * MIB and len(cluster.running) == 3

        for node in cluster.running:
            node.kill()
        for node in cluster.nodes.values():
            node.start()
        # A restart brings back the whole oldest segment, from which a new member could catch up without a snapshot.
        cluster.wait_converged(240)
        eventually(
            "the log is compacted", lambda: cluster.statuses().get(cluster.leader().name, {}).get("compacted_index")
        )
        joining = cluster.start_joining("n4")
        client.add_member("n4", joining.peer, joining.endpoint)
        after = cluster.wait_converged(240)
        assert [status["store_bytes"] for status in after.values()] == [before["store_bytes"]] * 4
        assert "loaded the snapshot" in joining.log() and "MemoryError" not in cluster.logs()
        assert client.get(b"00000000") == b"b" * size and client.delete(b"00000000")
        client.set("resumed", bytes(size))
