"""What zraft-cli status and health say is wrong."""

import json

import pytest

from tests.unit.cli.fake_client import member, report, silent
from tests.unit.cli.programs import run_cli as run
from zraft.errors import Unavailable


@pytest.fixture
def three(client):
    """A healthy cluster of three."""
    members = {"members": [member(1), member(2), member(3)], "cluster_id": "a" * 16}
    client.reports[:] = [report("n1", 1, role="leader", **members), *(report(f"n{n}", n, **members) for n in (2, 3))]
    return client


def told_by_status():
    """All but the table."""
    return run("status").stderr


def test_all_is_well(three):
    result = run("health")
    assert (result.exit_code, result.output) == (0, "all is well: n1, n2, n3\n")
    assert json.loads(run("health", "-o", "json").stdout) == {
        "serves": True, "healthy": True, "troubles": [], "leader": "n1"
    }  # fmt: skip
    assert told_by_status() == ""


@pytest.mark.parametrize(
    ("changes", "words"),
    [
        ({"disk_full": True}, "n2 has a full disk"),
        ({"loading": True}, "n2 loads its data"),
        ({"role": "recovering", "members": None}, "n2 loads its data"),
        ({"faults": {"disk": {"full": True}}}, "n2 has faults that zraft-chaos injected"),
        ({"last_applied": 5, "commit_index": 5}, "n2 is 19,995 entries behind"),
        ({"node": "n4"}, "n4 is no member"),
        ({"role": "pre-candidate", "leader": None}, "n2 has no working connection to the leader"),
        ({"access": {"fingerprint": "a", "trouble": "x"}}, "n2 cannot use its file of clients, as its log says"),
    ],
)
def test_a_node_with_a_trouble(three, changes, words):
    for report_ in three.reports:
        report_.update(commit_index=20_000, last_applied=20_000)
    three.reports[1].update(changes)
    assert told_by_status() == f"{words}\n"
    result = run("health")
    assert (result.exit_code, result.stdout) == (1, f"{words}\n")


def test_a_node_that_answers_the_user_and_not_the_leader(three):
    three.reports[0]["members"][2]["active"] = False
    assert told_by_status() == "n3 has no working connection to the leader\n"


def test_a_dead_member_has_a_name(three):
    three.reports[2] = silent(3)
    assert told_by_status() == "n3 does not answer\n"
    assert (run("health").exit_code, run("health").stdout) == (1, "n3 does not answer\n")


def test_too_few_members_can_store_writes(three):
    """Reads are still answered."""
    three.reports[1]["disk_full"] = True
    three.reports[2] = silent(3)
    result = run("health")
    assert (result.exit_code, result.stdout) == (3, "n2 has a full disk\nn3 does not answer\n")
    assert "the cluster does not serve: writes fail: no majority of the members" in result.stderr
    assert "writes fail: " in run("status").stderr
    assert run("-e", "tcp://127.0.0.1:7101", "health").exit_code == 0, "of the others nothing is known"


def test_an_address_of_a_node_that_was_removed(three):
    """It is still in the configuration."""
    three.reports.append(silent(4))
    assert told_by_status() == "tcp://127.0.0.1:7104 is no member's address\n"
    assert run("health").exit_code == 0
    assert run("-e", "tcp://127.0.0.1:7101", "-e", "tcp://127.0.0.1:7104", "health").exit_code == 1


def test_no_majority(three):
    three.reports[:] = [silent(1), {**three.reports[1], "role": "pre-candidate", "leader": None}, silent(3)]
    assert "no node leads: reads and writes fail until a majority of the members answers\n" in run("status").stderr
    three.error = Unavailable("no leader")
    result = run("health")
    assert (result.exit_code, result.stderr) == (3, "zraft-cli: the cluster does not serve: no leader\n")
    assert json.loads(run("health", "-o", "json").stdout)["serves"] is False


def test_the_first_election_needs_all_members(three):
    for report_ in three.reports:
        report_.update(role="pre-candidate", leader=None, last_index=0)
    three.reports[2] = silent(3)
    assert "no node leads: reads and writes fail until all members answer" in told_by_status()


def test_a_node_that_is_no_member_needs_no_majority(three):
    three.reports[:] = [{**three.reports[0], "role": "joining", "leader": None, "members": []}]
    assert told_by_status() == "n1 waits to be added to a cluster\n"
    three.reports[:] = [{**three.reports[0], "role": "removed", "members": [member(1), member(2)]}]
    assert told_by_status() == "n1 is no member\n"


def test_endpoints_of_two_clusters(three):
    three.reports[2].update(cluster_id="b" * 16, node="x1")
    words = f"these endpoints belong to 2 clusters: n1, n2 of cluster {'a' * 16}; x1 of cluster {'b' * 16}\n"
    assert run("status").stderr == words
    assert (run("health").exit_code, run("health").stdout) == (1, words)


def test_nodes_that_let_in_others_than_their_peers(three):
    """A key that was removed on one of them still gets in at the others."""
    for report_, fingerprint in zip(three.reports, "aab", strict=True):
        report_["access"] = {"clients": 1, "fingerprint": fingerprint, "trouble": ""}
    result = run("health")
    words = "the nodes do not let in the same clients: copy the same file `clients` to each\n"
    assert (result.exit_code, result.stdout) == (1, words)


@pytest.mark.parametrize("why", ["only lets in who has a key", "cannot be looked up: Name or service not known"])
def test_why_no_node_answers(three, why):
    three.reports[:] = [silent(1), silent(2)]
    for report_ in three.reports:
        report_["error"] = f"status: {report_['endpoint']} {why}"
    result = run("health")
    assert (result.exit_code, result.stderr) == (3, f"zraft-cli: no node answers; tcp://127.0.0.1:7101 {why}\n")
