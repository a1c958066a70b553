"""What the log says of members that do not answer, and of a majority that is missing."""

import logging
import re

import pytest

from tests.unit.actors.consensus_scene import Scene, stored
from zraft.actors.consensus.reachability import AGAIN_MS
from zraft.messages import Heartbeat, HeartbeatReply, VoteReply
from zraft.raft import Role


class Log:
    """The lines since the last call. How many seconds an election takes is left to chance."""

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
        reply = HeartbeatReply(scene.raft.current_term, 1)
        scene.peers_say(*((peer, reply) for peer in answering))


def test_the_first_election_needs_everybody(lines):
    scene = Scene()
    for _ in range(60):
        scene.tick(50)
        scene.peers_say(("n2", VoteReply(1, True, True)))
    assert lines() == ["the first election needs all members, and n3 does not answer yet"]


def test_a_leader_says_who_is_silent_once_and_then_rarely(lines):
    scene = Scene().lead()
    pass_time(scene, 3000, "n2", "n3")
    assert lines() == []
    silent = "n3 does not answer; 2 of 3 voting members do, and if one more fails, there is no majority"
    pass_time(scene, 30_000, "n2")
    assert lines() == [silent]
    pass_time(scene, AGAIN_MS[0], "n2")
    assert lines() == [f"{silent} (for 61 s)"]
    pass_time(scene, 3000, "n2", "n3")
    assert lines() == ["n3 answers again"]


def test_with_five_nodes_one_may_fail_without_danger(lines):
    scene = Scene(5).lead()
    pass_time(scene, 3000, "n2", "n3", "n4")
    assert lines() == ["n5 does not answer; 4 of 5 voting members do"]


def test_no_majority(lines):
    scene = Scene().lead()
    pass_time(scene, 5000)
    assert lines() == ["no majority: n2, n3 do not answer; reads and writes fail until enough of them do"]
    scene.peers_say(("n2", Heartbeat(scene.raft.current_term + 1, 0, 1)))
    pass_time(scene, 300)
    assert lines() == ["n2 leads; there was no leader here for some seconds"]


def test_a_node_that_was_paused_accuses_nobody(lines):
    scene = Scene().lead()
    scene.tick(60_000)
    pass_time(scene, 300, "n2", "n3")
    assert lines() == []


def test_nor_does_it_count_the_pause_as_time_without_a_leader(lines):
    scene = Scene(recovered=stored(2))
    for ms in (*[50] * 20, 60_000, *[50] * 10):
        scene.tick(ms)
        scene.peers_say(("n2", VoteReply(scene.raft.current_term, False, True)))
        scene.sync()
    assert scene.raft.leader_id is None
    assert lines() == []


def test_after_a_pause_nobody_counts_as_answering_who_did_not_before(lines):
    scene = Scene(recovered=stored(2))
    for ms in (*[50] * 400, 5_000, *[50] * 100):
        scene.tick(ms)
        scene.sync()
    assert lines() == ["no majority: n2, n3 do not answer; reads and writes fail until enough of them do"]


def test_changes_of_the_leader_are_counted():
    scene = Scene(recovered=stored(2))
    for term, leader in ((5, "n2"), (5, "n2"), (6, "n3")):
        scene.peers_say((leader, Heartbeat(term, 0, 0)))
        scene.tick(250)
    assert scene.actor.status()["leader_changes"] == 1


def test_a_new_leader_calls_back_only_those_that_answer(lines):
    scene = Scene().lead()
    pass_time(scene, 5000)
    lines()
    while scene.raft.role is not Role.LEADER:
        scene.tick(50)
        term = scene.raft.current_term
        scene.peers_say(("n2", VoteReply(term + 1, True, True)), ("n2", VoteReply(term, True, False)))
        scene.sync()
    pass_time(scene, 3000, "n2")
    assert lines() == [
        "n1 leads; there was no leader here for some seconds",
        "n2 answers again",
        "n3 does not answer; 2 of 3 voting members do, and if one more fails, there is no majority",
    ]
