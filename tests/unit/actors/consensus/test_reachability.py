"""Log messages about unreachable members and loss of quorum."""

import logging
import re

import pytest

from tests.unit.actors.consensus_harness import ConsensusHarness, stored
from tests.wording import mentions
from zraft.actors.consensus.reachability import REPEAT_INTERVALS_MS
from zraft.messages import DiskFullChanged, Heartbeat, HeartbeatResponse, LeaderChanged, VoteResponse
from zraft.raft import RaftRole


class Log:
    """Returns the lines logged since the last call, with the random election duration masked."""

    def __init__(self, caplog):
        self.caplog = caplog

    def __call__(self):
        lines = [record.getMessage() for record in self.caplog.records if record.name.endswith("reachability")]
        self.caplog.clear()
        return [re.sub(r"for \d s$", "for some seconds", line) for line in lines]


@pytest.fixture
def lines(caplog):
    caplog.set_level(logging.INFO, "zraft.actors.consensus.reachability")
    return Log(caplog)


def pass_time(scene, ms, *answering):
    """Let time pass for a leader with these followers."""
    for _ in range(ms // 50):
        scene.tick(50)
        scene.sync()
        response = HeartbeatResponse(scene.raft.current_term, 1)
        scene.peers_say(*((peer, response) for peer in answering))


def assert_logged(lines, *templates):
    for line, template in zip(lines(), templates, strict=True):
        assert mentions(line, template)


def test_the_first_election_logs_missing_members(lines):
    scene = ConsensusHarness()
    for _ in range(60):
        scene.tick(50)
        scene.peers_say(("n2", VoteResponse(1, True, True)))
    assert_logged(lines, "first election ... n3 ... join: true")


def causes(scene):
    """Return what consensus has told the frontend about having no leader."""
    return [each.cause for each in scene.context.taken_for("frontend") if type(each) is LeaderChanged]


@pytest.mark.parametrize(
    ("commands", "advice"),
    [({"n2": "go n2", "n3": "go n3"}, "`go n2` ... `go n3`"), ({"n2": "go n2"}, "start them ... network")],
)
def test_the_log_and_the_frontend_get_the_cause_and_what_to_run(lines, commands, advice):
    scene = ConsensusHarness(start_commands=commands)
    for _ in range(60):
        scene.tick(50)
    (line,) = lines()
    assert mentions(line, f"first election ... n2, n3 ... {advice}")
    assert causes(scene) == [line]
    scene.restarted("frontend")
    scene.tick(50)
    assert causes(scene) == [line]


def test_a_cause_does_not_outlast_the_next_leader():
    scene = ConsensusHarness().lead()
    pass_time(scene, 5000)
    assert mentions(causes(scene)[-1], "no quorum ... if they are not running ... zraft-cli health ... full disk")
    scene.peers_say(("n2", Heartbeat(scene.raft.current_term + 1, 0, 1)))
    for _ in range(16):  # until that leader is lost too, but no peer has timed out
        scene.tick(50)
    assert scene.raft.leader_id is None and set(causes(scene)) == {""}


def test_a_removed_node_does_not_blame_the_quorum(lines):
    scene = ConsensusHarness(recovered=stored(2))
    scene.raft.removed_at = 2
    for _ in range(60):
        scene.tick(50)
    (cause,) = causes(scene)
    assert "not a member" in cause and lines() == []


def test_a_member_with_an_empty_directory_names_the_command_that_works_for_it(lines):
    scene = ConsensusHarness()
    scene.peers_say(("n2", Heartbeat(3, 0, 1)))
    for _ in range(60):
        scene.tick(50)
    assert_logged(lines, "empty ... members replace n1")


@pytest.mark.slow
def test_an_unreachable_member_is_logged_once_and_then_rarely(lines):
    scene = ConsensusHarness().lead()
    pass_time(scene, 3000, "n2", "n3")
    assert lines() == []
    silent = "n3 ... unreachable ... 2 of 3 ... quorum"
    pass_time(scene, 30_000, "n2")
    assert_logged(lines, silent)
    pass_time(scene, REPEAT_INTERVALS_MS[0], "n2")
    assert_logged(lines, f"{silent} ... 61 s")
    pass_time(scene, 3000, "n2", "n3")
    assert_logged(lines, "n3 ... reachable again")


def test_one_failure_among_five_nodes_logs_no_quorum_warning(lines):
    scene = ConsensusHarness(5).lead()
    pass_time(scene, 3000, "n2", "n3", "n4")
    (line,) = lines()
    assert mentions(line, "n5 ... unreachable ... 4 of 5") and "quorum" not in line


def test_loss_and_recovery_of_quorum_are_logged(lines):
    scene = ConsensusHarness().lead()
    pass_time(scene, 5000)
    assert_logged(lines, "no quorum ... n2, n3 ... not responding")
    scene.peers_say(("n2", Heartbeat(scene.raft.current_term + 1, 0, 1)))
    pass_time(scene, 300)
    assert_logged(lines, "n2 ... leader ... no leader")


def test_a_local_pause_does_not_make_peers_unreachable(lines):
    scene = ConsensusHarness().lead()
    scene.tick(60_000)
    pass_time(scene, 300, "n2", "n3")
    assert lines() == []


def test_a_local_pause_does_not_count_as_leaderless_time(lines):
    scene = ConsensusHarness(recovered=stored(2))
    for ms in (*[50] * 20, 60_000, *[50] * 10):
        scene.tick(ms)
        scene.peers_say(("n2", VoteResponse(scene.raft.current_term, False, True)))
        scene.sync()
    assert scene.raft.leader_id is None
    assert lines() == []


def test_unreachable_peers_stay_unreachable_after_a_pause(lines):
    scene = ConsensusHarness(recovered=stored(2))
    for ms in (*[50] * 400, 5_000, *[50] * 100):
        scene.tick(ms)
        scene.sync()
    assert_logged(lines, "no quorum ... n2, n3 ... not responding")


def test_changes_of_the_leader_are_counted():
    scene = ConsensusHarness(recovered=stored(2))
    for term, leader in ((5, "n2"), (5, "n2"), (6, "n3")):
        scene.peers_say((leader, Heartbeat(term, 0, 0)))
        scene.tick(250)
    assert scene.actor.status()["leader_changes"] == 1


def test_a_new_leader_logs_only_responding_peers_as_reachable(lines):
    scene = ConsensusHarness().lead()
    pass_time(scene, 5000)
    lines()
    while scene.raft.role is not RaftRole.LEADER:
        scene.tick(50)
        term = scene.raft.current_term
        scene.peers_say(("n2", VoteResponse(term + 1, True, True)), ("n2", VoteResponse(term, True, False)))
        scene.sync()
    pass_time(scene, 3000, "n2")
    assert_logged(lines, "n1 ... leader ... no leader", "n2 ... reachable again", "n3 ... unreachable ... 2 of 3")


def test_a_joining_node_without_advertised_addresses_names_the_required_options(lines):
    scene = ConsensusHarness(size=0)
    for _ in range(60):
        scene.tick(50)
    assert_logged(lines, "members add n1 --peer ADDR --client ADDR")


def test_a_node_with_a_full_disk_does_not_blame_its_peers(lines):
    scene = ConsensusHarness(recovered=stored(5))
    scene.say("log_writer", DiskFullChanged(True))
    pass_time(scene, 3_000)
    [line] = lines()
    assert mentions(line, "the disk is full ... free some space")
