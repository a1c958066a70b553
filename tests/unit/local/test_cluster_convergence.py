"""When a test's cluster counts as converged."""

from types import SimpleNamespace

from zraft.local.cluster import Cluster


def test_a_restarted_node_has_not_converged_before_it_has_found_a_leader():
    """It has applied its log without one, but its clients and the health check would still fail."""
    common = {"members": [{"id": "n1"}, {"id": "n2"}], "term": 1, "state_hash": 7}
    common |= {"commit_index": 5, "last_applied": 5, "last_index": 5}
    leader = {**common, "node": "n1", "role": "leader", "leader": "n1", "has_caught_up": True}
    restarted = {**common, "node": "n2", "role": "follower", "has_caught_up": False}
    answers = ({"n1": leader, "n2": {**restarted, "leader": known}} for known in (None, "n1"))
    reports = Cluster.wait_converged(SimpleNamespace(statuses=lambda: next(answers)))
    assert reports["n2"]["leader"] == "n1"
