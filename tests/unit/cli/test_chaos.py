"""zraft-chaos kill-actor: its requests, how it waits, and its errors."""

import re

import pytest

from tests.unit.cli.fake_client import FakeClient, silent
from tests.unit.cli.programs import assert_error
from tests.unit.cli.programs import run_chaos as run
from zraft.errors import OutcomeUnknown
from zraft.node.config import ACTORS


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
    assert re.fullmatch(r"killed consensus of n2\b.* \d+ ms\b.*incarnation 1 -> 2\b.*\n", result.stdout), result.stdout
    fault = {"op": "kill-actor", "actor": "consensus", "boundary": 0}
    assert killing.faults == [("tcp://127.0.0.1:7102", fault)]


def test_kill_actor_accepts_leader(killing):
    killing.reports[1].update(role="leader", term=4)
    assert run("kill-actor", "leader", "consensus").stdout.startswith("killed consensus of n2")
    assert [endpoint for endpoint, _ in killing.faults] == ["tcp://127.0.0.1:7102"]


def test_the_help_lists_every_actor():
    assert set(ACTORS) <= set(re.findall(r"\w+", run("kill-actor", "--help").stdout))


def test_mid_handler_selects_the_kill_point(killing):
    assert run("kill-actor", "n2", "consensus", "--mid-handler").exit_code == 0
    assert killing.faults[0][1]["boundary"] == 1


def test_a_response_lost_with_the_actor_is_not_an_error(killing):
    killing.error = OutcomeUnknown("no answer")
    result = run("kill-actor", "n2", "consensus")
    assert (result.exit_code, result.stdout) == (0, "killed consensus of n2; it restarted (incarnation 1 -> 2)\n")


def test_kill_actor_times_out_without_a_restart(client, monkeypatch):
    monkeypatch.setattr("zraft.cli.chaos.RESTART_SECONDS", 0.05)
    assert_error(run("kill-actor", "n2", "consensus"), 3, "zraft-chaos: ... consensus ... n2 ... not restart ... 0 s")


def test_missing_nodes_and_actors_are_reported(client):
    assert_error(run("kill-actor", "n9", "consensus"), 1, "zraft-chaos: ... unknown ... 'n9' ... n1, n2\n")
    assert_error(run("kill-actor", "n2", "json_gateway"), 1, "zraft-chaos: n2 ... not ... json_gateway ... consensus\n")
    client.reports[0] = silent(1)
    assert_error(run("kill-actor", "n1", "consensus"), 3, "zraft-chaos: n1 ... not responding ... : n2\n")
    assert client.faults == []


def test_an_unknown_actor_is_a_usage_error(client):
    result = run("kill-actor", "n1", "consesus")
    assert result.exit_code == 2
    assert "election_timer" in result.stderr
    assert client.made_with == []
