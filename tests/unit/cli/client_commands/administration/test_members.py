"""zraft-cli members: listing members, and the progress and errors of membership changes."""

import json

import pytest

from tests.unit.cli.fake_client import member, report, silent
from tests.unit.cli.programs import assert_error, outcome
from tests.unit.cli.programs import run_cli as run
from tests.wording import mentions
from zraft.cli.client_commands.administration import members as module
from zraft.errors import InvalidRequest, OutcomeUnknown, Unavailable

ADD = ("members", "add", "n4", "--peer", "tcp://127.0.0.1:7204", "--client", "tcp://127.0.0.1:7104")
TARGET = ["n1", "n2", "n4"]


@pytest.fixture(autouse=True)
def _client(client, monkeypatch):
    """All tests in this file use the fake client, and do not wait between two statuses."""
    monkeypatch.setattr(module, "POLL_SECONDS", 0.0)


def view(*members, target=None, joint=False, **more):
    """Return the statuses of a cluster with leader n1. Its log has entry 20, where every change here begins."""
    change = {"target": target, "joint": joint} if target else None
    fields = {"role": "leader", "commit_index": 20, "last_index": 100, "change": change, "members_index": 20, **more}
    return [report("n1", 1, members=list(members), **fields)]


def one(number, role="voter", **more):
    return {**member(number), "role": role, **more}


TWO = (one(1), one(2))


def test_members_list(client):
    expected = (
        "ID\tROLE\tPEER\tCLIENT\tMATCH\n"
        "n1\tleader\ttcp://127.0.0.1:7201\ttcp://127.0.0.1:7101\t-\n"
        "n2\tvoter\ttcp://127.0.0.1:7202\ttcp://127.0.0.1:7102\t-\n"
    )
    assert outcome(run("members", "list")) == (0, expected, "")
    members = json.loads(run("-o", "json", "members", "list").stdout)
    addresses = {"peer": "tcp://127.0.0.1:7202", "client": "tcp://127.0.0.1:7102"}
    assert members[1] == {"id": "n2", "role": "voter", "feature_level": 5, **addresses}


def test_members_list_fails_while_all_nodes_recover(client):
    client.reports[:] = [{"node": "n1", "role": "recovering", "pid": 5, "endpoint": "tcp://127.0.0.1:7101"}]
    assert_error(run("members", "list"), 3, "zraft-cli: no ... node ... membership")
    assert run("status").stdout.splitlines()[1].split("\t")[:3] == ["n1", "recovering", "-"]
    client.reports[:] = [silent(1)]
    assert "no node responded" in run("members", "list").stderr


def test_members_list_shows_a_change_and_unresponsive_members(client):
    client.reports[:] = view(
        one(1, active=True, match_index=100),
        one(2, outgoing=True, active=False, match_index=7),
        one(4, "learner", active=True, match_index=50),
        target=["n1", "n4"],
    )
    status, stdout, stderr = outcome(run("members", "list"))
    assert (status, stderr.count("\n")) == (0, 1) and mentions(stderr, "change ... in progress ... voters: n1, n4\n")
    rows = [line.split("\t") for line in stdout.splitlines()[1:]]
    assert [(row[0], row[1], row[4]) for row in rows] == [
        ("n1", "leader", "100"),
        ("n2", "voter, leaves, silent", "7"),
        ("n4", "learner", "50"),
    ]


def test_status_asks_all_members_unless_endpoints_are_given(client):
    run("status")
    run("-e", "tcp://127.0.0.1:7101", "status")
    run("-e", "tcp://127.0.0.1:7101", "members", "list")
    assert client.asked_all == [True, False, True]


# --- changes


def test_a_node_is_added_and_watched_until_it_votes(client):
    client.script += [
        view(*TWO, commit_index=19),  # from a leader that does not know of the change yet
        view(*TWO, one(4, "learner", match_index=0), target=TARGET),
        view(*TWO, one(4, "learner", match_index=50), target=TARGET),
        [silent(1)],
        view(*TWO, one(4), target=TARGET, joint=True),
        view(*TWO, one(4)),
    ]
    status, stdout, stderr = outcome(run(*ADD))
    assert (status, stdout) == (0, "n4 is a voting member\n")
    assert stderr == "n4: catching up\nswitching to voters n1, n2, n4\n"
    assert client.changes == [("add", "n4", "tcp://127.0.0.1:7204", "tcp://127.0.0.1:7104", False)]
    assert client.script == []


def test_a_learner_is_added(client):
    client.reports[:] = view(*TWO, one(4, "learner"))
    assert outcome(run(*ADD, "--learner")) == (0, "n4 is a learner\n", "")
    assert client.changes[0][-1] is True


def test_a_member_is_removed(client):
    client.script += [view(*TWO, target=["n1"]), view(one(1), one(2, outgoing=True), target=["n1"], joint=True)]
    client.script += [view(one(1))]
    status, stdout, _ = outcome(run("members", "remove", "n2"))
    assert (status, stdout.count("\n")) == (0, 1) and mentions(stdout, "n2 is no ... member")
    assert client.changes == [("remove", "n2")] and client.script == []


def test_a_learner_is_promoted(client):
    client.script += [view(one(1), one(2, "learner", match_index=3), target=["n1", "n2"]), view(*TWO)]
    assert outcome(run("members", "promote", "n2"))[:2] == (0, "n2 is a voting member\n")
    assert client.changes == [("promote", "n2")]


@pytest.mark.parametrize(
    "new",
    [
        ("--node", "n3", "tcp://127.0.0.1:7203", "tcp://127.0.0.1:7103"),
        ("--client", "n3=tcp://127.0.0.1:7103", "--peer", "n3=tcp://127.0.0.1:7203"),
    ],
    ids=["by place", "by name"],
)
def test_members_set_replaces_the_voters(client, new):
    client.script += [view(*TWO, one(3), target=["n1", "n3"]), view(one(1), one(3))]
    assert outcome(run("members", "set", "n1,n3", *new))[:2] == (0, "the voting members are n1, n3\n")
    addresses = {"n3": {"peer": "tcp://127.0.0.1:7203", "client": "tcp://127.0.0.1:7103"}}
    assert client.changes == [("set", ("n1", "n3"), addresses)]


def test_a_change_prints_its_result_as_json(client):
    client.reports[:] = view(one(1), one(3))
    answer = json.loads(run("-o", "json", "members", "remove", "n2").stdout)
    assert answer == {"index": 20, "members": [{**one(1), "role": "leader"}, one(3)]}


@pytest.mark.parametrize(
    ("error", "status", "words"),
    [
        (InvalidRequest("members add: n4 is a member already"), 1, "members add: n4 is a member already"),
        (Unavailable("members add: no leader"), 3, "members add: no leader"),
        (OutcomeUnknown("members add: lost"), 3, "unknown outcome: members add: lost"),
    ],
)
def test_a_failed_change_is_reported_in_one_line(client, error, status, words):
    client.error = error
    assert outcome(run(*ADD)) == (status, "", f"zraft-cli: {words}\n")
    assert client.asked_all == [True], "after the check of the quota, there is nothing to watch"


@pytest.mark.parametrize(
    "arguments",
    [
        ("members", "add", "n4"),
        ("members", "add", "n4", "--peer", "tcp://127.0.0.1:7204"),
        ("members", "add", "n 4", "--peer", "tcp://127.0.0.1:7204", "--client", "tcp://127.0.0.1:7104"),
        ("members", "add", "n4", "--peer", "127.0.0.1", "--client", "tcp://127.0.0.1:7104"),
        ("members", "add", "n4", "--peer", "tcp://127.0.0.1:7204", "--client", "tcp://*:7104"),
        ("members", "remove"),
        ("members", "remove", "-"),
        ("members", "set", ""),
        ("members", "set", "n1,,n2"),
        ("members", "set", "n1", "--node", "n2", "x", "y"),
        ("members", "set", "n1,n3", "--peer", "n3=tcp://127.0.0.1:7203"),
        ("members", "set", "n1,n3", "--client", "n3=a:1", "--client", "n3=b:1", "--peer", "n3=a:2"),
    ],
)
def test_invalid_arguments_are_usage_errors(client, arguments):
    result = run(*arguments)
    assert result.exit_code == 2 and "Traceback" not in result.output
    assert client.changes == []


def test_a_stuck_change_times_out_with_advice(client):
    client.reports[:] = view(*TWO, one(4, "learner", match_index=0, active=False), target=TARGET)
    status, _, stderr = outcome(run("--timeout", "0.05", *ADD))
    assert status == 3
    advice = "zraft-cli: no progress ... 0.05 s ... n4 ... not responding ... zraft-cli members remove n4`"
    assert mentions(stderr.splitlines()[-1], advice)
    stale = one(4, "learner", match_index=0, active=False)
    client.reports[:] = view(*TWO, {**stale, "peer": "tcp://127.0.0.1:9999"}, target=TARGET)
    assert mentions(run("--timeout", "0.05", *ADD).stderr, "reach n4 ... tcp://127.0.0.1:9999 ... `cluster`")
    client.reports[:] = view(one(1), one(2, active=False), target=["n2"])
    status, _, stderr = outcome(run("--timeout", "0.05", "members", "remove", "n1"))
    assert status == 3 and mentions(stderr, "n2 ... not responding ... cancel ... zraft-cli members set")
    client.reports[:] = [silent(1)]
    status, _, stderr = outcome(run("--timeout", "0.05", *ADD))
    assert status == 3 and "no leader responded" in stderr


@pytest.mark.slow
@pytest.mark.parametrize("sign", ["match", "snapshot", "load"])
@pytest.mark.usefixtures("stall_free_clock")
def test_progress_extends_the_timeout(client, monkeypatch, sign):
    monkeypatch.setattr(module, "POLL_SECONDS", 0.03)
    for step in range(10):
        match = step if sign == "match" else 0
        receiving = {"n1": {"index": 90, "bytes": step}} if sign == "snapshot" else {}
        joining = report(
            "n4", 4, role="learner", members=[], snapshots_unfinished=receiving, loading=step * (sign == "load")
        )
        client.script.append([*view(*TWO, one(4, "learner", match_index=match), target=TARGET), joining])
    client.script.append(view(*TWO, one(4)))
    assert run("--timeout", "0.1", *ADD).exit_code == 0


def test_a_joining_node_may_restart_during_the_change(client):
    starting = {"node": "n4", "role": "recovering", "pid": 5, "endpoint": "tcp://127.0.0.1:7104"}
    client.script += [[*view(*TWO, one(4, "learner"), target=TARGET), starting], view(*TWO, one(4))]
    assert outcome(run(*ADD))[:2] == (0, "n4 is a voting member\n")


def test_a_change_overridden_by_another_client_fails(client):
    client.script += [view(*TWO, one(4, "learner"), target=TARGET), view(*TWO)]
    status, _, stderr = outcome(run(*ADD))
    assert status == 1
    assert mentions(stderr.splitlines()[-1], "zraft-cli: ... overridden ... n1 (voter), n2 (voter)")
    assert "n4" not in stderr.splitlines()[-1]


def test_ctrl_c_does_not_cancel_the_change(client):
    client.script += [view(*TWO, one(4, "learner"), target=TARGET), KeyboardInterrupt()]
    status, _, stderr = outcome(run(*ADD))
    assert status == 130
    assert mentions(stderr.splitlines()[-1], "zraft-cli: interrupted ... continues ... zraft-cli members list`")
    client.error = KeyboardInterrupt()
    assert mentions(run(*ADD).stderr, "may have begun ... zraft-cli members list`")


def test_on_a_terminal_the_progress_is_one_line(client, terminal):
    terminal("client_commands.administration.members")
    client.script += [
        view(*TWO),
        view(*TWO, one(4, "learner", match_index=0), target=TARGET),
        view(*TWO, one(4, "learner", match_index=50), target=TARGET),
        view(*TWO, one(4)),
    ]
    shown = run(*ADD).stderr
    assert shown.split("\r")[1:] == [
        "n4 has 0 of 100 log entries",
        "n4 has 50 of 100 log entries",
        "",  # an empty line, as click writes the escapes that clear it only to terminals
    ]


def test_replace_ends_once_the_node_votes_although_another_change_is_waiting(client, monkeypatch):
    monkeypatch.setattr(client, "replace_member", lambda *_arguments: 20, raising=False)
    waiting = {"target": TARGET}
    client.script[:] = [
        view(one(1), one(2, role), one(4, "learner"), **waiting) for role in ("voter", "learner", "voter")
    ]
    assert (run("members", "replace", "n2").stdout, client.script) == ("n2 has been replaced\n", [])


MOVE = ("members", "move", "n2", "--peer", "tcp://127.0.0.1:7209", "--client", "tcp://127.0.0.1:7109")


def test_move_waits_until_the_leader_reaches_the_member(client):
    client.script[:] = [view(one(1), one(2, active=active)) for active in (False, False, True)]
    assert (run(*MOVE).exit_code, client.script) == (0, [])
    assert client.changes == [("move", "n2", "tcp://127.0.0.1:7209", "tcp://127.0.0.1:7109")]


def test_move_names_an_override_that_no_longer_leads_to_the_member(client):
    client.reports[:] = view(one(1), one(2, active=False))
    assert_error(run("--timeout", "0.01", *MOVE), 3, "zraft-cli: n2 was moved ... n1 ... n2 at tcp://127.0.0.1:7202")


@pytest.mark.parametrize(("command", "target"), [("promote", None), ("replace", None), ("replace", ["n1"])])
def test_a_command_waits_for_the_commit_of_the_last_entry(client, monkeypatch, command, target):
    monkeypatch.setattr(client, "replace_member", lambda *_: 20, raising=False)
    client.script += [view(*TWO, target=target, members_index=22, commit_index=index) for index in (21, 21, 21, 22)]
    assert (run("members", command, "n2").exit_code, client.script) == (0, [])


def test_a_last_entry_that_is_never_committed_times_out(client):
    client.reports[:] = view(one(1), members_index=22)
    assert_error(run("--timeout", "0.01", "members", "remove", "n2"), 3, "zraft-cli: no progress")
