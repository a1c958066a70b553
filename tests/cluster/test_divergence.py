"""A node that applies an entry differently is reported while the cluster is busy."""

import urllib.request

from zraft.diagnosis import ClusterView, diagnose
from zraft.local.cluster import eventually

FAULTY_APPLY = """
from zraft.statemachine.machine import StateMachine
apply_all = StateMachine.apply_all
StateMachine.apply_all = lambda self, ms, batch: apply_all(self, ms, [c.replace(b"right", b"wrong") for c in batch])
"""


def hash_metric(node):
    with urllib.request.urlopen(node.config["http"].replace("tcp:", "http:") + "/metrics") as response:
        [line] = [line for line in response if line.startswith(b"zraft_state_hash{") and b'"applied"' in line]
    return line


def test_health_and_metrics_report_a_diverged_node(make_cluster, tmp_path, monkeypatch):
    cluster = make_cluster()
    (tmp_path / "sitecustomize.py").write_text(FAULTY_APPLY)
    monkeypatch.setenv("PYTHONPATH", str(tmp_path))
    cluster.kill_node("n3")
    cluster.restart_node("n3")
    cluster.wait_converged()
    assert len({hash_metric(node) for node in cluster.running}) == 1

    with cluster.client(timeout=20) as client:
        assert diagnose(ClusterView(client.status())) == []
        client.set("key", "right")

        def divergence_while_writing():
            statuses = []
            for position in range(3):
                client.set("other", "value")
                # Without the current hash, which busy nodes rarely report for the same index.
                statuses.append({**client.status()[position], "state_hash": None})
            return [
                line
                for line in map(str, diagnose(ClusterView(statuses)))
                if " on n1, n2; " in line and " on n3)" in line
            ]

        [line] = eventually("health reports the divergence", divergence_while_writing, 30)
    assert line.startswith("the nodes have diverged at index ")
    n1, n2, n3 = cluster.running
    eventually("only n3 has another hash", lambda: hash_metric(n1) == hash_metric(n2) != hash_metric(n3), 30)
