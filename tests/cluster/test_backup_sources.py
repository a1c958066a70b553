"""`backup` with real nodes that fail while they are its source, and as the scheduled jobs of deploy/ run it."""

import json
import os
import re
import shlex
import subprocess
import sys
import threading
import urllib.request
from pathlib import Path

import pytest
import yaml

from tests.cluster.cluster import eventually
from zraft import testing
from zraft.cli.client_commands.backups import backup_download

DEPLOY = Path(__file__).resolve().parents[2] / "deploy"
CLUSTER_SETTINGS = {"election_timeout_ms": [1000, 2000], "heartbeat_ms": 100}


def die(cluster, name):
    cluster.kill_node(name)


def pause(cluster, name):
    cluster.pause(name)


def stall(cluster, name):
    cluster.stall_actor(name, "snapshot_writer", 60)


def fill_disk(cluster, name):
    cluster.full_disk(name)


def damage(cluster, name):
    newest = max(Path(cluster.nodes[name].config["data_dir"]).glob("*.snapshot"))
    with newest.open("r+b") as file:
        file.seek(-100_000, os.SEEK_END)
        file.write(b"damage")


@pytest.mark.sample(2)
@pytest.mark.parametrize(
    ("step", "fault"),
    [("_take_snapshot", die), ("_take_snapshot", stall), ("_take_snapshot", fill_disk)]
    + [("_read", die), ("_read", pause), ("_read", damage)],
)
def test_a_backup_survives_the_failure_of_its_source(cluster, tmp_path, monkeypatch, step, fault):
    original, failed = getattr(backup_download.Download, step), []
    injecting = threading.Lock()  # no concurrent read may overtake the fault

    def fail_once(self, source, *arguments, **named):
        with injecting:
            if not failed and (step != "_read" or arguments[-1] > 0):
                failed.append(source["node"])
                fault(cluster, source["node"])
        return original(self, source, *arguments, **named)

    monkeypatch.setattr(backup_download.Download, step, fail_once)
    with cluster.client(20) as client:
        client.set("large", os.urandom(700_000))
        revision = client.set("last", "write")
    file = str(tmp_path / "backup")
    result = json.loads(cluster.run("zraft-cli", "--timeout", "2", "-o", "json", "backup", file).stdout)
    assert failed[0] in result["failures"] and result["node"] != failed[0]
    facts = json.loads(cluster.run("zraft-cli", "-o", "json", "inspect", file).stdout)
    assert (facts["revision"], facts["time"], facts["node"]) == (revision, result["time"], result["node"])
    if fault is damage:  # the node may notice it too
        cluster.expected_complaints += [line for line in cluster.complaints() if "snapshot" in line]


def scheduled_commands(cluster, directory):
    """Yield the command lines of the systemd service and the CronJob, with their credentials."""
    line = re.search(r"^ExecStart=/opt/zraft/bin/(.*)", (DEPLOY / "zraft-backup.service").read_text(), re.MULTILINE)[1]
    line = line.replace("${CREDENTIALS_DIRECTORY}", str(cluster.credentials.parent))
    yield [*shlex.split(line)[:-1], directory], {}
    _, job = yaml.safe_load_all((DEPLOY / "kubernetes-backup.yaml").read_text())
    [container] = job["spec"]["jobTemplate"]["spec"]["template"]["spec"]["containers"]
    [secret] = (variable["name"] for variable in container["env"] if "valueFrom" in variable)
    yield [*container["command"][:-1], directory], {secret: cluster.credentials.read_text()}


def test_scheduled_backups_reset_the_metric_of_every_node(tmp_path):
    def reports_a_backup(node):
        with urllib.request.urlopen(node.config["http"].replace("tcp", "http") + "/metrics", timeout=20) as response:
            return b"\nzraft_backup_age_seconds " in response.read()

    with testing.Cluster(auth=True, **CLUSTER_SETTINGS) as cluster:
        cluster.start()
        eventually("all nodes respond", lambda: len(cluster.statuses()) == 3)
        assert not any(map(reports_a_backup, cluster.running))
        environment = {"PATH": str(Path(sys.executable).parent), "ZRAFT_ENDPOINTS": ",".join(cluster.endpoints)}
        for command, credentials in scheduled_commands(cluster, tmp_path):
            subprocess.run(command, env=environment | credentials, check=True, timeout=60)
        assert all(map(reports_a_backup, cluster.running))
    assert len(list(tmp_path.glob("zraft-*.backup"))) == 2
