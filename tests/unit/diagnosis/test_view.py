"""Responses, failures and the leader in a survey."""

from tests.unit.diagnosis.survivor_reports import address, damaged, down, survivor
from zraft.diagnosis import ClusterView, FailedReport, assess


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


def recovered(name, **fields):
    return survivor(name, 9, 2, voters=("n1", "n2", "n3"), cluster_id="f" * 16, term=2, **fields)


def test_a_stray_with_a_higher_term_is_not_a_source_of_members_or_backups_during_an_election():
    working = [recovered("n1"), recovered("n2")]
    cluster = ClusterView([survivor("n3", 5, 2), *working])
    assert (cluster.best, cluster.responding_members, cluster.term) == (working[0], working, 2)


def test_a_stray_does_not_hide_the_member_of_the_same_name():
    leader = recovered("n1", role="leader", leader="n1")
    cluster = ClusterView([survivor("n1", 5, 2), leader])
    assert (cluster.responses, cluster.leader_id) == ({"n1": leader}, "n1")


def test_a_stray_degrades_the_cluster_and_is_named():
    working = [recovered("n1", role="leader", leader="n1"), recovered("n2", leader="n1")]
    health = assess(ClusterView([*working, survivor("n3", 5, 2)]), "")
    assert health.verdict == "degraded"
    assert [(each.name, each.node) for each in health.problems] == [("several_clusters", None), ("stray", "n3")]


def test_no_node_is_a_stray_if_both_clusters_work_or_neither_does():
    for leader in (None, "n2"):
        assert not ClusterView([recovered("n1", leader=leader), survivor("n3", 5, 2, leader=leader)]).strays


def test_no_survivor_is_recommended_after_a_safety_stop():
    stopped = damaged("n2")
    stopped["repair"]["safety_stop"] = True
    cluster = ClusterView([survivor("n1", 5, 2, voters=("n1", "n2")), stopped])
    [problem] = [str(each) for each in assess(cluster, "").problems if each.name == "quorum_lost"]
    assert "resolve the safety stop" in problem and "n1" not in problem
