"""On an existing cluster, each check of `zraft-chaos run` can fail, and an interrupted run leaves nothing behind."""

import json
import signal
import subprocess
import sys
from unittest.mock import AsyncMock

import pytest

from tests.cluster.cluster import eventually
from tests.patience import PATIENT_SECONDS
from tests.unit.cli.programs import run_chaos
from zraft.chaos import runner
from zraft.chaos.watch import NodeMonitor


@pytest.fixture
def sabotaged_run(cluster, monkeypatch, tmp_path):
    """Return a function that makes a short run, calls `sabotage` before or after a step, and returns its rows."""
    monkeypatch.setattr("tempfile.tempdir", str(tmp_path))

    def run(step, sabotage, is_after=False):
        original = getattr(runner.ChaosRun, step)

        async def sabotaged(self, *arguments):
            result = await original(self, *arguments) if is_after else None
            with cluster.client() as client:
                sabotage(client, self._keys)
            return result if is_after else await original(self, *arguments)

        monkeypatch.setattr(runner.ChaosRun, step, sabotaged)
        result = run_chaos("-e", cluster.endpoints[0], "run", "--duration", "1", "--faults", "actors", "-o", "json")
        assert result.exit_code == 1, result.output
        rows = json.loads(result.stdout)["rows"]
        return {row["name"]: row["holds"] if row["checked"] else "not checked" for row in rows}

    monkeypatch.setattr(NodeMonitor, "kill_actor", AsyncMock(return_value=True))
    return run


def test_wrong_values_and_ignored_kills_are_detected(sabotaged_run):
    def overwrite(client, keys):
        for key in (*keys.counters, *keys.accounts):
            client.set(key, "1000000")

    rows = sabotaged_run("_converge", overwrite)
    assert {rows[name] for name in ("linearizable", "exactly once", "transfers", "changes told")} == {"violated"}
    assert (rows["faults took effect"], rows["no bug met"]) == ("no verdict", "not checked")


def test_a_node_that_stops_applying_is_detected(cluster, sabotaged_run, monkeypatch):
    monkeypatch.setattr(runner, "CONVERGE_SECONDS", 0.2)
    monkeypatch.setattr(runner, "COMPARE_SECONDS", 0)

    def fill_disk(client, _keys):
        follower = next(report for report in client.status() if report["role"] != "leader")
        client.inject_fault(follower["endpoint"], {"op": "disk", "full": True})
        client.set("after", "the disk is full")

    assert sabotaged_run("_converge", fill_disk)["equal states"] == "violated"


@pytest.mark.long
def test_a_cluster_that_does_not_recover_is_detected(cluster, sabotaged_run, monkeypatch):
    def isolate(client, _keys):
        for endpoint in cluster.endpoints:
            client.inject_fault(endpoint, {"op": "links", "rules": {"*": {"out": {"drop": 1}}}})
        for name in ("SERVE_SECONDS", "CONVERGE_SECONDS", "COMPARE_SECONDS", "FINAL_READ_SECONDS"):
            monkeypatch.setattr(runner, name, 0.1)

    assert sabotaged_run("_begin", isolate, is_after=True)["serves again"] == "violated"


@pytest.mark.sample(1)
@pytest.mark.parametrize("setup", [":", "trap '' INT"], ids=["foreground", "background"])
def test_a_hangup_heals_the_cluster(cluster, setup):
    command = [sys.executable, "-m", "zraft.cli.chaos", "-e", cluster.endpoints[0], "run", "--faults", "delay"]
    before = signal.signal(signal.SIGHUP, signal.SIG_DFL)  # nohup may have disabled it
    run = subprocess.Popen(["sh", "-c", f'{setup}; exec "$@"', "sh", *command], stderr=subprocess.PIPE)
    signal.signal(signal.SIGHUP, before)
    with run, cluster.client() as client:
        try:
            eventually("a fault is active", lambda: any(node["faults"] for node in client.status()), PATIENT_SECONDS)
            run.stderr.close()
            run.send_signal(signal.SIGHUP)
            run.wait(PATIENT_SECONDS)
        finally:
            run.kill()
        assert not any(node["faults"] for node in client.status())
        assert not client.range("zraft-chaos/")
