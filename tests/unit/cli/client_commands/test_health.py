"""The problems that zraft-cli status and health report."""

import json

import pytest

from tests.unit.cli.fake_client import member, report, silent
from tests.unit.cli.programs import assert_error
from tests.unit.cli.programs import run_cli as run
from tests.wording import mentions
from zraft.errors import Unavailable


@pytest.fixture
def three(client):
    """A healthy cluster of three."""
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
        "serves": True, "healthy": True, "troubles": [], "problems": [], "leader": "n1"
    }  # fmt: skip
    assert status_problems() == ""


@pytest.mark.parametrize(
    ("changes", "words"),
    [
        ({"disk_full": True}, "n2 ... full disk"),
        ({"role": "damaged", "members": None, "leader": None}, "n2 ... damaged"),
        ({"client_surplus": 3}, "n2 ... open file limit"),
        ({"loading": True}, "n2 ... loading"),
        ({"role": "recovering", "members": None}, "n2 ... loading"),
        ({"faults": {"disk": {"full": True}}}, "n2 ... faults ... zraft-chaos"),
        ({"last_applied": 5, "commit_index": 5}, "n2 ... 19,995 entries behind"),
        ({"node": "n4"}, "n4 ... not a member"),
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
    assert run("-e", "tcp://127.0.0.1:7101", "health").exit_code == 0, "the other nodes were not queried"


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
