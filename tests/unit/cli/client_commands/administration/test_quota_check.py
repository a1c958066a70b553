"""Commands that would lower the quota below the usage say so first, and need --lower-quota."""

import pytest

from tests.unit.cli.fake_client import member, report, silent
from tests.unit.cli.programs import outcome
from tests.unit.cli.programs import run_cli as run
from tests.wording import mentions
from zraft.errors import InvalidRequest

AT = ("--peer", "tcp://127.0.0.1:7203", "--client", "tcp://127.0.0.1:7103")
COMMANDS = {
    "add": (("members", "add", "n3", *AT), None),
    "promote": (("members", "promote", "n3"), "learner"),
    "set a learner": (("members", "set", "n1,n3"), "learner"),
    "set a new node": (("members", "set", "n1,n3", "--node", "n3", AT[1], AT[3]), None),
    "replace": (("members", "replace", "n3"), "voter"),
    "replace elsewhere": (("members", "replace", "n3", *AT), "voter"),
}
SENT = "zraft-cli: the request was sent\n"


@pytest.fixture
def given(client, monkeypatch):
    """Return a function that sets up a cluster which uses 500 bytes, and a node n3 with these status fields."""

    def send(*_arguments, **_options):
        raise InvalidRequest("the request was sent")

    for name in "add_member", "promote_member", "set_members", "replace_member":
        monkeypatch.setattr(client, name, send, raising=False)

    def given(role, quota=1000, **fields):
        members = [member(1), *([{**member(3), "role": role}] if role else [])]
        leader = report(
            "n1",
            1,
            role="leader",
            own_quota_bytes=1000,
            members=members,
            store_bytes=500,
            quota_bytes=quota,
        )
        client.reports[:] = [leader, report("n3", 3, members=[], **fields) if fields else silent(3)]

    return given


@pytest.mark.parametrize(("command", "role"), COMMANDS.values(), ids=COMMANDS)
def test_a_quota_below_the_usage_needs_the_option(given, command, role):
    given(role, own_quota_bytes=499)
    status, _, stderr = outcome(run(*command))
    assert status == 1 and mentions(stderr, "n3 would lower the quota to 499 ... uses 500 ... --lower-quota\n")
    assert SENT not in stderr
    assert run(*command, "--lower-quota").stderr == SENT


@pytest.mark.parametrize(("quota", "own"), [(1000, 500), (400, 400), (None, 500), (1000, 0)])
def test_a_quota_that_fits_or_changes_nothing_needs_no_option(given, quota, own):
    given(None, quota, own_quota_bytes=own)
    assert run(*COMMANDS["add"][0]).stderr == SENT


@pytest.mark.parametrize(
    ("command", "role"),
    [((*COMMANDS["add"][0], "--learner"), None), (COMMANDS["replace"][0], "learner")],
    ids=["add a learner", "replace a learner"],
)
def test_a_quota_that_will_not_count_needs_no_option(given, command, role):
    given(role, own_quota_bytes=1)
    assert run(*command).stderr == SENT


@pytest.mark.parametrize("fields", [{}, {"loading": True}], ids=["silent", "starting"])
@pytest.mark.parametrize(("command", "role"), COMMANDS.values(), ids=COMMANDS)
def test_a_node_that_cannot_be_checked_is_named(given, command, role, fields):
    given(role, **fields)
    warning, rest = run(*command).stderr.splitlines(keepends=True)
    assert mentions(warning, "warning: cannot check the quota of n3") and rest == SENT
