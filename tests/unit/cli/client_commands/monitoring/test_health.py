"""The problems that zraft-cli status and health report."""

import json
from types import SimpleNamespace

import pytest

from tests.unit.cli.fake_client import member, report, silent
from tests.unit.cli.programs import assert_error
from tests.unit.cli.programs import run_cli as run
from tests.unit.diagnosis.survivor_reports import damaged, survivor
from tests.wording import mentions
from zraft.errors import Unavailable
from zraft.node.config.settings import ACTORS


@pytest.fixture
def three(client, monkeypatch):
    """A healthy cluster of three. Time passes only while the command sleeps."""
    sleeps = []
    clock = SimpleNamespace(monotonic=lambda: sum(sleeps), sleep=sleeps.append)
    monkeypatch.setattr("zraft.cli.client_commands.monitoring.health.time", clock)
    members = {"members": [member(1), member(2), member(3)], "cluster_id": "a" * 16}
    client.reports[:] = [report("n1", 1, role="leader", **members), *(report(f"n{n}", n, **members) for n in (2, 3))]
    return client


def status_problems():
    return run("status").stderr


def only_problem():
    (line,) = status_problems().splitlines()
    return line


def test_a_healthy_cluster_has_no_problems(three):
    result = run("health")
    assert (result.exit_code, result.output) == (0, "all is well: n1, n2, n3\n")
    assert json.loads(run("health", "-o", "json").stdout) == {
        "serves": True, "healthy": True, "troubles": [], "problems": [], "leader": "n1", "best_survivor": None,
        "notices": [],
    }  # fmt: skip
    assert status_problems() == ""


@pytest.mark.parametrize(
    ("changes", "words"),
    [
        ({"disk_full": True}, "n2 ... full disk"),
        ({"role": "damaged", "members": None, "leader": None}, "n2 ... damaged"),
        ({"disk_free_bytes": 3 << 20, "disk_needed_bytes": 9 << 20}, "n2 ... disk space ... 3 MiB ... 9 MiB"),
        ({"snapshot_error": "no space"}, "n2 ... snapshot ... log"),
        ({"disk_wait_ms": 400}, "n2 ... slow disk ... 400 ms"),
        ({"cpu_wait_ms": 80}, "n2 ... CPU ... 80 ms"),
        ({"client_surplus": 3}, "n2 ... open file limit"),
        ({"loading": True}, "n2 ... loading"),
        ({"role": "recovering", "members": None}, "n2 ... loading"),
        ({"faults": {"disk": {"full": True}}}, "n2 ... faults ... zraft-chaos"),
        ({"last_applied": 5, "commit_index": 5, "caught_up": False}, "n2 ... 19,995 entries behind"),
        ({"node": "n4"}, "n4 ... not a member"),
        ({"node": "n4", "leader": None, "cluster_id": "0" * 16}, "n4 ... not a member ... n1"),
        ({"restore_blocked_by": []}, "n2 ... restored ... not admitted"),
        ({"restore_blocked_by": ["n1"]}, "n2 ... restored ... not admitted ... n1 ... to keep that cluster"),
        ({"role": "pre-candidate", "leader": None}, "n2 ... no ... connection ... leader"),
        ({"access": {"fingerprint": "a", "trouble": "x"}}, "n2 ... cannot load ... access list ... log"),
    ],
)
def test_node_problems_are_reported(three, changes, words):
    for report_ in three.reports:
        report_.update(commit_index=20_000, last_applied=20_000)
    three.reports[1].update(changes)
    assert mentions(only_problem(), words)
    result = run("health")
    assert (result.exit_code, result.stdout) == (1, status_problems())


def test_a_node_cut_off_from_the_leader_is_reported(three):
    three.reports[0]["members"][2]["active"] = False
    assert mentions(only_problem(), "n3 ... no ... connection ... leader")


def test_an_unresponsive_member_is_reported_by_name(three):
    three.reports[2] = silent(3)
    assert only_problem().startswith("n3 is not responding: ")
    assert (run("health").exit_code, run("health").stdout) == (1, status_problems())
    [problem] = json.loads(run("health", "-o", "json").stdout)["problems"]
    assert (problem["name"], problem["node"], problem["message"]) == ("unreachable", "n3", "n3 is not responding")


def test_too_few_members_can_store_writes(three):
    """Reads still succeed in this state."""
    three.reports[1]["disk_full"] = True
    three.reports[2] = silent(3)
    result = run("health")
    full, unresponsive = result.stdout.splitlines()
    assert result.exit_code == 3
    assert mentions(full, "n2 ... full disk") and mentions(unresponsive, "n3 ... not responding")
    assert mentions(result.stderr, "unavailable ... writes ... no quorum")
    assert "writes fail: " in run("status").stderr
    assert run("-e", "tcp://127.0.0.1:7101", "health").exit_code == 3


def test_with_one_address_the_problems_of_other_members_are_notes(three):
    three.reports[2] = silent(3)
    result = run("-e", "tcp://127.0.0.1:7101", "health")
    assert result.exit_code == 0
    assert mentions(result.stdout, "no problems on n1, n2\nnote: n3 is not responding")


def test_members_that_only_this_client_cannot_reach_do_not_mean_that_writes_fail(three):
    for each in three.reports[0]["members"]:
        each["active"] = True
    three.reports[1:] = silent(2), silent(3)
    result = run("health")
    assert result.exit_code == 1
    assert mentions(result.stdout, "n2 is not responding ... leader ... heard ... tcp://127.0.0.1:7102")


def test_an_address_of_a_node_that_was_removed(three):
    """The configuration file still lists the removed node."""
    three.reports.append(silent(4))
    assert mentions(status_problems(), "tcp://127.0.0.1:7104 ... not ... member")
    assert run("health").exit_code == 0
    assert run("-e", "tcp://127.0.0.1:7101", "-e", "tcp://127.0.0.1:7104", "health").exit_code == 1


def test_loss_of_quorum_is_reported(three):
    three.reports[:] = [silent(1), {**three.reports[1], "role": "pre-candidate", "leader": None}, silent(3)]
    assert mentions(run("status").stderr, "no leader ... quorum")
    three.error = Unavailable("no leader")
    result = run("health")
    assert (result.exit_code, result.stderr.count("\n")) == (3, 1)
    assert mentions(result.stderr, "zraft-cli: ... unavailable ... no leader")
    assert json.loads(run("health", "-o", "json").stdout)["serves"] is False


def test_the_first_election_needs_all_members(three):
    for report_ in three.reports:
        report_.update(role="pre-candidate", leader=None, last_index=0)
    three.reports[2] = silent(3)
    assert mentions(status_problems(), "no leader ... all members")


def test_a_non_member_does_not_report_loss_of_quorum(three):
    three.reports[:] = [{**three.reports[0], "role": "joining", "leader": None, "members": []}]
    assert mentions(only_problem(), "n1 ... waiting ... added")
    three.reports[:] = [{**three.reports[0], "role": "removed", "members": [member(1), member(2)]}]
    assert mentions(only_problem(), "n1 ... not a member")


def test_a_joining_node_does_not_suggest_its_own_endpoint_for_adding_it(three):
    three.reports[:] = [{**three.reports[0], "role": "joining", "leader": None, "members": []}]
    endpoint = three.reports[0]["endpoint"]
    printed = run("-e", endpoint, "status").stderr
    assert "members add" in printed and f"-e {endpoint}" not in printed


def test_endpoints_of_two_clusters(three):
    three.reports[2].update(cluster_id="b" * 16, node="x1")
    words = run("status").stderr
    assert words.count("\n") == 1 and mentions(words, f"2 clusters ... n1, n2 ... {'a' * 16} ... x1 ... {'b' * 16}")
    assert (run("health").exit_code, run("health").stdout) == (1, words)


def test_different_access_lists_are_reported(three):
    """Credentials revoked on one node would still be accepted by the others."""
    for report_, fingerprint in zip(three.reports, "aab", strict=True):
        report_["access"] = {"clients": 1, "fingerprint": fingerprint, "trouble": ""}
    result = run("health")
    assert (result.exit_code, result.stdout.count("\n")) == (1, 1)
    assert mentions(result.stdout, "different access lists ... `clients`")


@pytest.mark.parametrize("why", ["requires authentication", "cannot be resolved: Name or service not known"])
def test_the_connection_error_is_shown_if_no_node_responds(three, why):
    three.reports[:] = [silent(1), silent(2)]
    for report_ in three.reports:
        report_["error"] = f"status: {report_['endpoint']} {why}"
    assert_error(run("health"), 3, f"zraft-cli: no node responded ... tcp://127.0.0.1:7101 {why}\n")


def at(reports, *indexes):
    """Return copies of the statuses in which the nodes have committed and applied these indexes."""
    pairs = zip(reports, indexes, strict=True)
    return [{**report_, "commit_index": index, "last_applied": index} for report_, index in pairs]


def test_a_follower_that_lacks_a_few_entries_for_long_is_behind(three):
    three.reports[:] = at(three.reports, 12, 12, 11)
    result = run("health")
    assert result.exit_code == 1 and mentions(result.stdout, "n3 ... 1 entry behind")


def test_a_follower_that_trails_a_busy_leader_is_healthy(three):
    three.script[:] = [at(three.reports, index, index, index - 500) for index in (1_000, 1_200, 1_600)]
    assert run("health").exit_code == 0


@pytest.mark.parametrize(
    ("leader", "follower", "words"),
    [
        ({}, {"caught_up": False}, "n2 ... 2 entries behind"),
        ({"peer_lag_ms": {"n2": 6_000}}, {}, "n2 ... 2 entries behind"),
        ({}, {"caught_up": False, "snapshots_unfinished": {"received": {}}}, "n2 ... receiving a snapshot"),
    ],
)
def test_a_single_status_shows_the_lag_that_either_side_has_measured(three, leader, follower, words):
    three.reports[:] = at(three.reports, 12, 10, 12)
    assert status_problems() == ""
    three.reports[0].update(leader)
    three.reports[1].update(follower)
    assert mentions(only_problem(), words)


def can_stop(*nodes):
    return [run("health", "--can-stop", node).exit_code for node in nodes]


def test_any_node_of_a_healthy_cluster_can_be_stopped(three):
    assert can_stop("n1", "n2", "n3") == [0, 0, 0]
    result = run("-e", "tcp://127.0.0.1:7101", "health", "--can-stop", "n2", "-o", "json")
    assert json.loads(result.stdout) == {"node": "n2", "can_stop": True, "reason": None}


@pytest.mark.parametrize(
    "changes",
    [
        silent(3),
        {"disk_full": True},
        {"loading": True},
        {"role": "damaged", "members": None, "leader": None},
        {"actors": {"log_writer": {"stalled": True}}},
        {"role": "pre-candidate", "leader": None},
        {"commit_index": 11, "last_applied": 11},
    ],
)
def test_only_the_unready_voter_can_be_stopped(three, changes):
    three.reports[2].update(changes)
    assert can_stop("n1", "n2", "n3") == [1, 1, 0]
    assert mentions(run("health", "--can-stop", "n2").stdout, "not stop n2 ... 2 of ... only 1 ... n3 ")


def test_a_node_of_another_cluster_does_not_count_for_its_namesake(three):
    three.reports[2]["cluster_id"] = "b" * 16
    assert can_stop("n2") == [1]


def test_problems_that_do_not_affect_the_quorum_do_not_prevent_a_stop(three):
    three.reports[0].update(store_bytes=100, quota_bytes=100)
    three.reports[2].update(client_surplus=1, access={"fingerprint": "a", "trouble": "x"})
    three.reports.append(silent(4))
    assert (run("health").exit_code, can_stop("n2")) == (1, [0])


@pytest.mark.parametrize("actor", ACTORS)
def test_a_stall_prevents_a_stop_only_if_raft_needs_the_actor(three, actor):
    three.reports[2]["actors"] = {actor: {"stalled": True}}
    assert (run("health").exit_code, can_stop("n2")) == (1, [actor not in ("json_gateway", "monitor")])
    three.reports[2].update(role="pre-candidate", leader=None)
    assert can_stop("n2") == [1], "the stall hides that the node is cut off"


def test_a_learner_does_not_count_for_the_quorum(three):
    three.reports[0]["members"][2]["role"] = "learner"
    assert can_stop("n1", "n2", "n3") == [1, 1, 0]


def test_a_joint_configuration_needs_both_quorums(three):
    three.reports[0]["change"] = {"target": ["n1", "n2", "n3"], "joint": True}
    three.reports[0]["outgoing_voters"] = ["n1", "n2"]
    assert can_stop("n2", "n3") == [1, 0]
    three.reports[0].update(outgoing_voters=["n1", "n2", "n3"], change={"target": ["n1", "n3"], "joint": True})
    assert can_stop("n2", "n3") == [0, 1]


def test_health_fails_once_writes_have_waited_15_seconds_without_a_commit(three):
    three.reports[0]["commit_wait_ms"] = 14_999
    assert run("health").exit_code == 0
    three.reports[0]["commit_wait_ms"] = 15_000
    assert_error(run("health"), 3, "zraft-cli: ... unavailable ... 15 s ... commit ... large packets")
    assert json.loads(run("health", "-o", "json").stdout)["serves"] is False
    for follower in three.reports[1:]:
        follower["disk_full"] = True
    assert mentions(run("health").stderr, "unavailable ... disk space"), "a known cause is more useful"


def notices():
    return json.loads(run("health", "-o", "json").stdout)["notices"]


def test_a_one_way_block_between_followers_is_noted_and_only_the_leader_must_stay(three):
    three.reports[1]["unconnected_peers"] = {"n3": 5_000}
    result = run("health")
    assert result.exit_code == 0 and mentions(result.stdout, "note: ... n2 ... no connection to n3")
    assert can_stop("n1", "n2", "n3") == [1, 0, 0]
    assert mentions(run("health", "--can-stop", "n1").stdout, "not stop n1 ... n2 ... no connection to n3")


def test_a_restart_does_not_hide_a_missing_link_from_can_stop(three):
    three.reports[1]["unconnected_peers"] = {"n3": 0}
    assert (notices(), can_stop("n1")) == ([], [1])


@pytest.mark.parametrize(("down_ms", "options"), [(60_000, ()), (100, ("--can-stop", "n1"))])
def test_health_waits_for_a_peer_to_reconnect(three, down_ms, options):
    n1, n2, n3 = three.reports
    three.script[:] = [[n1, {**n2, "unconnected_peers": {"n3": down_ms}}, n3]] * 3 + [[n1, n2, n3]]
    result = run("health", *options)
    assert result.exit_code == 0 and "connection" not in result.stdout and not three.script


def test_links_of_stopped_and_removed_nodes_are_not_noted(three):
    three.reports[1]["unconnected_peers"] = {"n3": 9_000, "n4": 9_000}
    removed = {**three.reports[2], "node": "n4", "role": "removed", "unconnected_peers": {"n2": 9_000}}
    three.reports[2:] = [silent(3), removed]
    assert notices() == []


def grow_to_five(client, blocked, learners=()):
    """In `blocked`, "23" means that n2 cannot connect to n3."""
    members = [{**member(n), "role": "learner" if n in learners else "voter"} for n in range(1, 6)]
    client.reports += [report(f"n{n}", n, cluster_id="a" * 16) for n in (4, 5)]
    for each in client.reports:
        peers = {f"n{peer}": 9_000 for node, peer in blocked.split() if each["node"] == f"n{node}"}
        each.update(members=members, unconnected_peers=peers)


@pytest.mark.parametrize(
    ("blocked", "status"),
    [
        pytest.param("23 45", 0, id="each reaches a quorum"),
        pytest.param("25 35 45", 0, id="one is isolated"),
        pytest.param("24 25 34 35", 1, id="two halves"),
        pytest.param("34 45 53", 1, id="only n2 could win, but its log may be the shortest"),
        pytest.param("23 24 25 34 35 45", 1, id="all are isolated"),
    ],
)
def test_the_leader_of_five_can_be_stopped_if_the_others_are_sure_to_elect_one(three, blocked, status):
    grow_to_five(three, blocked)
    assert can_stop("n1", "n2") == [status, 0]


@pytest.mark.parametrize(("blocked", "notes", "status"), [("45", 0, 0), ("24", 1, 0), ("42", 1, 0), ("23", 1, 1)])
def test_the_links_of_learners_neither_help_nor_hinder_an_election(three, blocked, notes, status):
    grow_to_five(three, blocked, learners=(4, 5))
    assert (len(notices()), can_stop("n1")) == (notes, [status])


def test_in_a_joint_configuration_one_candidate_must_reach_both_quorums(three):
    grow_to_five(three, "24 35")
    assert can_stop("n1") == [0]
    three.reports[0].update(outgoing_voters=["n1", "n2", "n3"], change={"target": ["n1", "n4", "n5"], "joint": True})
    assert can_stop("n1") == [1]


def test_a_misspelled_name_does_not_pass_but_a_removed_node_does(three):
    assert_error(run("health", "--can-stop", "n4"), 2, "zraft-cli: n4 ... not a member ... n1, n2, n3")
    three.reports.append({**three.reports[2], "node": "n4", "role": "removed"})
    assert can_stop("n4") == [0]


def test_no_node_can_be_stopped_without_a_leader(three):
    three.reports[0] = silent(1)
    assert can_stop("n2") == [3]
    three.error = Unavailable("no leader")
    assert can_stop("n1") == [3]


def test_a_mixture_of_versions_is_noted_but_is_not_a_problem(three):
    three.reports[2]["version"] = "0.4.0.dev0"
    three.finalize_upgrade = lambda _self: 5
    for command in ("health", "finalize-upgrade"):
        result = run(command)
        assert result.exit_code == 0
        assert "different versions (0.6.0.dev0 on n1, n2; 0.4.0.dev0 on n3)" in result.output


def test_the_version_of_a_removed_or_silent_node_is_not_a_mixture(three):
    three.reports[2:] = [silent(3), report("n4", 4, role="removed", version="0.4.0.dev0")]
    assert json.loads(run("health", "-o", "json").stdout)["notices"] == []


@pytest.mark.parametrize(("is_safety_stop", "expected"), [(False, "n1"), (True, None)])
def test_scripts_get_no_best_survivor_after_a_safety_stop(three, is_safety_stop, expected):
    stopped = damaged("n2")
    stopped["repair"]["safety_stop"] = is_safety_stop
    three.reports[:] = [survivor("n1", 5, 2, voters=("n1", "n2")), stopped]
    assert json.loads(run("health", "-o", "json").stdout)["best_survivor"] == expected


@pytest.mark.parametrize("ignoring", [["n2"], ["n1", "n3"]], ids=["a new node waits", "an old node is left behind"])
def test_outdated_members_are_named_instead_of_the_network(three, ignoring):
    outdated = [name for name in ("n1", "n2", "n3") if name not in ignoring]
    three.reports[1].update(role="pre-candidate", leader=None)
    for each in three.reports:
        each["outdated_peers"] = outdated if each["node"] in ignoring else []
    result = run("health")
    cause = f"{', '.join(ignoring)} cannot ... 0.5.0 or earlier ... on {', '.join(outdated)}: upgrade"
    assert result.exit_code == 1 and mentions(result.stdout, cause) and "network" not in result.stdout
    assert run("health", "--can-stop", "n3").exit_code == 1
