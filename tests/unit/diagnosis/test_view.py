"""Responses, failures and the leader in a survey."""

from tests.unit.diagnosis.survivor_reports import address, down, survivor
from zraft.diagnosis import ClusterView, FailedReport


def test_a_failure_is_not_a_response():
    cluster = ClusterView([survivor("n1", 5, 2), down("n2")])
    assert cluster.failed == [FailedReport(address("n2").client, down("n2")["error"])]
    assert (list(cluster.responses), cluster.missing) == (["n1"], ["n2", "n3", "n4", "n5"])


def test_a_member_that_responds_at_another_address_has_not_failed():
    through_tunnel = survivor("n2", 5, 2, endpoint="tcp://127.0.0.1:9000")
    assert ClusterView([survivor("n1", 5, 2), through_tunnel, down("n2")]).failed == []
    namesake = {**through_tunnel, "cluster_id": "f" * 16, "term": 1}
    assert len(ClusterView([survivor("n1", 5, 2), namesake, down("n2")]).failed) == 1


def test_the_leader_of_the_highest_term_leads():
    old, new = (survivor(name, 5, 2, role="leader", leader=name, term=term) for name, term in (("n2", 3), ("n1", 4)))
    cluster = ClusterView([old, new])
    assert (cluster.leader, cluster.leader_id, cluster.term) == (new, "n1", 4)


def test_followers_name_an_unreachable_leader_but_not_one_that_has_stepped_down():
    follower = survivor("n1", 5, 2, leader="n2")
    cluster = ClusterView([follower, down("n2")])
    assert (cluster.leader, cluster.leader_id) == ({}, "n2")
    assert ClusterView([follower, survivor("n2", 5, 2, role="pre-candidate")]).leader_id is None
