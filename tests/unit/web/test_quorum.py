"""Which faults need a confirmation, and when the headline warns. No node here has noticed an injected fault yet."""

import pytest

from tests.unit.cli.fake_client import member, report, silent
from zraft.diagnosis import ClusterView, assess
from zraft.node.config.settings import ACTORS, DEFAULT_THREADS
from zraft.web.quorum import describe_no_leader, headline, risk_of

SLOW_DISK = {"faults": {"disk": {"slow_ms": [200, 200]}}, "disk_wait_ms": 200}
FULL_DISK = {"faults": {"disk": {"full": True}}}
NO_LEADER = {"role": "pre-candidate", "leader": None}


def stalled(actor):
    return {"faults": {"stalls": {actor: 9000}}}


def cut(*peers):
    return {"unconnected_peers": dict.fromkeys(peers, 0)}


def survey(size=3, **changes):
    """Return a cluster that n1 leads, with the changes to each node's status."""
    numbers = range(1, size + 1)
    common = {"members": list(map(member, numbers)), "threads": DEFAULT_THREADS, "cluster_id": "a" * 16}
    common["actors"] = {name: {} for name in ACTORS}
    reports = [report(f"n{n}", n, role="follower" if n > 1 else "leader", **common) for n in numbers]
    return ClusterView([each | changes.get(each["node"], {}) for each in reports])


def asks(cluster, text):
    kind, node, *rest = text.split()
    return bool(risk_of({"action": kind, "node": node, "peer" if kind == "cut" else "actor": "".join(rest)}, cluster))


def warns(cluster):
    return headline(cluster, assess(cluster, "")).startswith("One more failure")


@pytest.mark.parametrize("action", ["isolate n1", "isolate n2", "cut n1 n2", "cut n2 n3", "kill n1 consensus"])
def test_a_healthy_cluster_survives_one_fault(action):
    assert not asks(survey(), action) and not warns(survey())


@pytest.mark.parametrize(
    "n3", [cut("n1", "n2"), cut("n1"), FULL_DISK, stalled("consensus"), stalled("applier"), silent(3)]
)
def test_with_a_failed_voter_only_a_fault_of_another_one_asks(n3):
    cluster = survey(n3=n3)
    assert warns(cluster)
    for action in ("isolate n1", "isolate n2", "cut n1 n2", "cut n2 n1", "stall n2 applier", "kill n2 applier"):
        assert asks(cluster, action), action
    for action in ("isolate n3", "cut n1 n3", "cut n2 n3", "stall n2 monitor", "kill n2 json_gateway", "slow_disk n2"):
        assert not asks(cluster, action), action


@pytest.mark.parametrize("n3", [SLOW_DISK, stalled("json_gateway"), {"actors": {"json_gateway": {"stalled": True}}}])
def test_a_voter_that_still_does_its_part_has_not_failed(n3):
    assert not asks(survey(n3=n3), "isolate n2") and not warns(survey(n3=n3))


def test_a_stall_blocks_the_actors_that_run_on_the_same_thread():
    shared = {"threads": [["monitor", "authenticator"]]}
    assert asks(survey(n1=shared), "stall n1 monitor")
    assert asks(survey(n3=shared | stalled("monitor")), "isolate n2")
    assert not asks(survey(n1=shared | {"actors": {"monitor": {}}}), "stall n1 monitor")


def test_a_link_between_followers_is_needed_only_without_the_leader():
    cluster = survey(n2=cut("n3"))
    assert warns(cluster) and asks(cluster, "isolate n1") and not asks(cluster, "isolate n2")


def test_a_link_that_is_both_cut_and_silent_is_named_once():
    cluster = survey(n2=cut("n3"))
    cluster.silent_links = {("n2", "n3"): 9000}
    assert headline(cluster, assess(cluster, "")).count("n2 has no connection to n3") == 1


def test_a_question_does_not_change_the_survey():
    cluster = survey()
    assert not asks(cluster, "cut n2 n3") and not warns(cluster)


@pytest.mark.parametrize("n1", [cut("n2", "n3"), stalled("applier")])
def test_a_leader_that_is_about_to_fail_leaves_the_followers_in_need_of_their_link(n1):
    assert asks(survey(n1=n1), "cut n2 n3")


def test_five_nodes_survive_two_faults():
    one = {"n2": stalled("consensus")}
    assert not asks(survey(5, **one), "isolate n3") and not warns(survey(5, **one))
    two = survey(5, **one, n3=cut("n1", "n2", "n4", "n5"))
    assert asks(two, "isolate n4") and warns(two)


def test_five_nodes_with_a_broken_link_promise_no_tolerance():
    cluster = survey(5, n2={"unconnected_peers": {"n3": 9000}})
    assert "Tolerates" not in headline(cluster, assess(cluster, ""))


def test_a_single_node_asks_but_does_not_warn():
    assert asks(survey(1), "kill n1 applier") and not warns(survey(1))


def test_without_a_leader_only_a_fault_that_can_do_harm_asks():
    cluster = survey(n1=NO_LEADER, n2=NO_LEADER, n3=NO_LEADER)
    assert asks(cluster, "isolate n2") and not asks(cluster, "heal n2")


def test_no_start_is_advised_while_a_quorum_is_running():
    text = describe_no_leader(survey(n1=silent(1), n2=NO_LEADER, n3=NO_LEADER))
    assert "n1" in text and "Start" not in text
