"""zraft-chaos kill-actor: its requests, how it waits, and its errors."""

import re

import pytest

from tests.unit.cli.fake_client import FakeClient, silent
from tests.unit.cli.programs import run_chaos as run
from zraft.errors import OutcomeUnknown


@pytest.fixture
def killing(client):
    """A cluster whose actor has its next incarnation the second time that its status is read."""
    polls = []

    def status(self, *, all_members=False):
        if self.faults:
            polls.append(1)
        if len(polls) == 2:
            client.reports[1]["actors"]["consensus"]["incarnation"] = 2
        return FakeClient.status(self, all_members=all_members)

    client.status = status
    return client


def test_kill_actor_sends_the_fault_and_waits_for_the_restart(killing):
    result = run("kill-actor", "n2", "consensus")
    assert result.exit_code == 0
    assert re.fullmatch(r"killed consensus of n2; it was back after \d+ ms \(incarnation 1 -> 2\)\n", result.stdout), (
        result.stdout
    )
    fault = {"op": "kill-actor", "actor": "consensus", "boundary": 0}
    assert killing.faults == [("tcp://127.0.0.1:7102", fault)]


def test_mid_handler_selects_the_kill_point(killing):
    assert run("kill-actor", "n2", "consensus", "--mid-handler").exit_code == 0
    assert killing.faults[0][1]["boundary"] == 1


def test_a_response_lost_with_the_actor_is_not_an_error(killing):
    killing.error = OutcomeUnknown("no answer")
    assert run("kill-actor", "n2", "consensus").exit_code == 0


def test_kill_actor_times_out_without_a_restart(client, monkeypatch):
    monkeypatch.setattr("zraft.cli.chaos.RESTART_SECONDS", 0.05)
    result = run("kill-actor", "n2", "consensus")
    assert (result.exit_code, result.stdout) == (3, "")
    assert result.stderr == "zraft-chaos: consensus of n2 did not restart within 0 s\n"


def test_missing_nodes_and_actors_are_reported(client):
    result = run("kill-actor", "n9", "consensus")
    assert (result.exit_code, result.stderr) == (1, "zraft-chaos: unknown node 'n9'; the nodes are: n1, n2\n")
    result = run("kill-actor", "n2", "json_gateway")
    assert (result.exit_code, result.stderr) == (
        1,
        "zraft-chaos: n2 does not run json_gateway; its actors: consensus\n",
    )
    client.reports[0] = silent(1)
    result = run("kill-actor", "n1", "consensus")
    assert (result.exit_code, result.stderr) == (3, "zraft-chaos: n1 is not responding; available nodes: n2\n")
    assert client.faults == []


def test_an_unknown_actor_is_a_usage_error(client):
    result = run("kill-actor", "n1", "consesus")
    assert result.exit_code == 2
    assert "election_timer" in result.stderr
    assert client.made_with == []
